use holdfast_wire::{FEATURE_RDMA, FEATURE_STAMPS};

/// What the node does with the requests that follow.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Behaviour {
    Honest,
    /// Honest, without a network card for RDMA.
    WithoutCard,
    /// Greets like a node of release 0.1.0, without stamps.
    Outdated,
    /// Reads requests and answers nothing; greets once it is told to go on.
    Silent,
    /// Honest on the connections that it has; greets on no other until it is told to go on.
    GreetNoMore,
    /// Random bytes instead of answers.
    Garbage,
    /// A bitmap, or a list of statuses, of the wrong length.
    WrongCount,
    /// Answers with a number that was never asked.
    WrongNumber,
    /// Payload with one bit flipped.
    FlippedBit,
    /// Half of a get's payload, then nothing until it is told to go on; greets nobody meanwhile.
    StallMidGet,
    /// Half of a get's payload, then the rest in small pieces until it is told to go on.
    TrickleMidGet,
    /// Half of a get's payload, then the end.
    CloseMidGet,
    /// Reads half of a put's payload, then closes.
    CloseMidPut,
    /// Grants a put and reads nothing more until it is told to go on.
    StallMidPut,
    /// Every key of a put is busy.
    Busy,
    /// Owns nothing any more, by a newer map.
    NotOwner,
}

impl Behaviour {
    /// What it offers to those who connect.
    pub fn features(self) -> u64 {
        match self {
            Self::Outdated => 0,
            Self::WithoutCard => FEATURE_STAMPS,
            _ => FEATURE_STAMPS | FEATURE_RDMA,
        }
    }

    /// Whether it answers those who connect.
    pub fn greets(self) -> bool {
        !matches!(self, Self::Silent | Self::StallMidGet | Self::GreetNoMore)
    }
}
