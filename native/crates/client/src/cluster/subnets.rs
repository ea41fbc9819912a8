//! Ranks a node's addresses by how near the local NIC ports that reach them are.

use std::net::IpAddr;

/// The subnets of this machine's NIC ports, grouped in tiers from the nearest to the farthest. Each
/// subnet is given as one of its addresses and its prefix length.
#[derive(Debug, Clone, Default)]
pub struct NearSubnets(pub Vec<Vec<(IpAddr, u8)>>);

impl NearSubnets {
    /// The first tier that contains `address`, or `usize::MAX`. Lower is nearer.
    pub(crate) fn rank(&self, address: IpAddr) -> usize {
        let contains = |&(own, prefix): &(IpAddr, u8)| {
            let shared = match (own, address.to_canonical()) {
                (IpAddr::V4(own), IpAddr::V4(other)) => {
                    (own.to_bits() ^ other.to_bits()).leading_zeros()
                }
                (IpAddr::V6(own), IpAddr::V6(other)) => {
                    (own.to_bits() ^ other.to_bits()).leading_zeros()
                }
                _ => return false,
            };
            shared >= u32::from(prefix)
        };
        let tier = self.0.iter().position(|tier| tier.iter().any(contains));
        tier.unwrap_or(usize::MAX)
    }
}
