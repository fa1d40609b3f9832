//! Allocates the addresses of an application's network. The module `variables` describes the layout.

use std::net::Ipv4Addr;

use common::application::replicas::is_replica_name;

use super::NetworkStep;

const FIRST_BYTE: u8 = 2;
const LAST_BYTE: u8 = 254;

impl NetworkStep<'_> {
    /// Returns a function from the last byte to an address of the node with this number.
    fn subnet(&self, node_number: u8) -> Result<impl Fn(u8) -> Ipv4Addr + use<>, String> {
        let network = &self.settings.network;
        let base = network
            .split_once('/')
            .and_then(|(base, _)| base.parse::<Ipv4Addr>().ok());
        let [first, second, ..] = base
            .ok_or_else(|| format!("invalid network {network:?}; correct `bridged-network` in the sandbox"))?
            .octets();
        Ok(move |byte| Ipv4Addr::new(first, second, node_number, byte))
    }

    /// Containers copy the hosts file at their start, so a removed service keeps its address while others are free.
    pub(super) fn allocate_service_address(&mut self, name: &str) -> Result<Ipv4Addr, String> {
        let address = self.subnet(0)?;
        let (numbers, releases) = (&mut self.network.service_numbers, self.rollout.releases());
        if let Some(byte) = numbers.get(name) {
            return Ok(address(*byte));
        }
        let free = (FIRST_BYTE..=LAST_BYTE).find(|byte| numbers.values().all(|used| used != byte));
        let retired = numbers.iter().filter(|(owner, _)| {
            !releases.values().flatten().any(|(name, process)| {
                name == *owner || process.spec.is_replicated && is_replica_name(owner, name)
            })
        });
        let byte = free
            .or(retired.map(|(_, byte)| *byte).min())
            .ok_or("its network has no free service address; remove services")?;
        numbers.retain(|_, used| *used != byte);
        numbers.insert(name.into(), byte);
        Ok(address(byte))
    }

    /// `key` is a process name, optionally followed by a colon and a purpose. Its list of addresses only grows, so
    /// an instance keeps its address.
    pub(super) fn allocate_addresses(
        &mut self,
        host: &str,
        key: &str,
        count: u32,
    ) -> Result<Vec<Ipv4Addr>, String> {
        let member = self.input.members.get(host).ok_or_else(|| {
            format!(
                "{host} has left the network; run: verwalter action {} off host={host}",
                self.input.name
            )
        })?;
        let (address, records) = (self.subnet(member.number)?, &mut self.network);
        while records.slots.get(key).map_or(0, Vec::len) < count as usize {
            // Bytes are assigned in rotation, because a stopping container may have one that was just released.
            let last = records.last_slot.unwrap_or(LAST_BYTE).min(LAST_BYTE);
            let byte = (last + 1..=LAST_BYTE)
                .chain(FIRST_BYTE..=last)
                .find(|byte| records.slots.values().all(|used| !used.contains(byte)));
            let byte = byte
                .ok_or("a node has no free address for its containers; deploy fewer services or instances")?;
            records.last_slot = Some(byte);
            records.slots.entry(key.into()).or_default().push(byte);
        }
        Ok(records
            .slots
            .get(key)
            .into_iter()
            .flatten()
            .take(count as usize)
            .copied()
            .map(address)
            .collect())
    }

    pub(super) fn release_unused_addresses(&mut self) {
        self.network.slots.retain(|key, _| {
            let process = key.split_once(':').map_or(&**key, |(process, _)| process);
            process.is_empty() || self.rollout.has_process(process)
        });
    }
}
