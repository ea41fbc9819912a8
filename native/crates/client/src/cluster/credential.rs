use holdfast_wire::TICKET_BYTES;

/// A ticket and the number of times that it has been renewed.
#[derive(Clone)]
pub(crate) struct Credential {
    pub ticket: [u8; TICKET_BYTES],
    pub generation: u64,
}

impl Credential {
    pub(crate) fn replacing(previous: Option<&Self>, ticket: [u8; TICKET_BYTES]) -> Self {
        let generation = previous.map_or(0, |it| it.generation + 1);
        Self { ticket, generation }
    }
}
