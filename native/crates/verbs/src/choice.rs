use std::fmt;
use std::str::FromStr;

use crate::VerbsError;

/// The ports that an operator has named, as a comma-separated list of `DEVICE[:PORT[:GID_INDEX]]`.
/// If the list is empty, all ports are allowed.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct PortChoice {
    named: Vec<Named>,
    text: String,
}

#[derive(Debug, Clone, PartialEq, Eq)]
struct Named {
    device: String,
    port: Option<u8>,
    gid_index: Option<u8>,
}

impl PortChoice {
    /// Returns whether no port is named, so that the IP route alone selects the port.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.named.is_empty()
    }

    /// The devices that are named, each once.
    #[must_use]
    pub fn devices(&self) -> Vec<String> {
        let mut devices: Vec<String> = self.named.iter().map(|it| it.device.clone()).collect();
        devices.sort();
        devices.dedup();
        devices
    }

    /// Whether a port may be used.
    #[must_use]
    pub fn allows(&self, device: &str, port: u8) -> bool {
        self.is_empty() || self.of_port(device, port).next().is_some()
    }

    /// Returns the GID indices that are named for a port. An empty list leaves the choice open.
    pub(crate) fn gid_indices(&self, device: &str, port: u8) -> Vec<u8> {
        let named = self.of_port(device, port);
        named.filter_map(|it| it.gid_index).collect()
    }

    fn of_port(&self, device: &str, port: u8) -> impl Iterator<Item = &Named> {
        let fits = move |it: &&Named| it.device == device && it.port.is_none_or(|it| it == port);
        self.named.iter().filter(fits)
    }
}

impl Named {
    fn parse(text: &str) -> Option<Self> {
        let mut parts = text.trim().split(':');
        let device = parts.next()?.to_owned();
        let mut number = || parts.next().map(str::parse).transpose().ok();
        let (port, gid_index) = (number()?, number()?);
        let is_of_a_name = |it: char| it.is_ascii_alphanumeric() || "_-.".contains(it);
        let is_name = !device.is_empty() && device.chars().all(is_of_a_name);
        (is_name && port != Some(0) && parts.next().is_none()).then_some(Self {
            device,
            port,
            gid_index,
        })
    }
}

impl FromStr for PortChoice {
    type Err = VerbsError;

    fn from_str(text: &str) -> Result<Self, VerbsError> {
        if text.is_empty() {
            return Ok(Self::default());
        }
        let named: Option<Vec<Named>> = text.split(',').map(Named::parse).collect();
        Ok(Self {
            named: named.ok_or_else(|| VerbsError::Choice(text.to_owned()))?,
            text: text.to_owned(),
        })
    }
}

impl fmt::Display for PortChoice {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(&self.text)
    }
}
