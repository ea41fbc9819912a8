//! Authorization: the caller, spaces and rights that a connection's tickets establish.

use std::borrow::Cow;
use std::sync::Arc;

use foldhash::HashMap;
use holdfast_engine::SpaceSpec;
use holdfast_qos::Flow;
use holdfast_wire::limits::{SINGLE_HOLDERS, SPACES_PER_CONNECTION_MAX};
use holdfast_wire::{
    AnswerStatus, BlockId, Hello, Rights, SpaceKey, Ticket, TicketKind, TransportKind,
};

use crate::admission::backlog::{Backlog, Levels};
use crate::admission::budget::{Budget, Charge};
use crate::admission::caller::{Caller, Denied};
use crate::admission::revocations::Holder;
use crate::admission::tenant_qos::TenantQos;
use crate::server::shared::{DEFERRED_BYTES_MAX, Shared, TenantBudgets};

struct Binding {
    spec: SpaceSpec,
    copies: u8,
    /// The replicas or chunks of each block. `copies` also counts a stand-in.
    stored_copies: u8,
    durable: bool,
    rights: Rights,
    /// The key that derives block ids from write keys, if the ticket requires write keys.
    key: Option<SpaceKey>,
    holder: Holder,
    expires_at_s: u64,
}

/// The state of an authenticated connection: its caller, bound spaces, rights and budgets.
pub(crate) struct Session {
    pub(crate) caller: Caller,
    pub(crate) transport: TransportKind,
    /// Whether the caller may map arena extents, which hold blocks of all its tenant's spaces.
    pub(crate) maps_extents: bool,
    pub(crate) tenant: Arc<TenantBudgets>,
    /// The budget for put payload that is granted but not yet received.
    pub(crate) grants: Arc<Budget>,
    /// The budget for blocks that are pinned by queued responses.
    pub(crate) pins: Arc<Budget>,
    /// The budget for the blocks of requests that wait for flash. It is separate from `pins`, so
    /// that a hung disk cannot block responses from memory.
    pub(crate) reads: Arc<Budget>,
    /// The budget for the bodies of requests that wait for the tenant's rate limits.
    pub(crate) deferred: Arc<Budget>,
    /// The tenant's weight and rate limits. For a peer node, this has the weight of repair traffic.
    pub(crate) qos: Arc<TenantQos>,
    pub(crate) backlog: Backlog,
    holder: Holder,
    expires_at_s: u64,
    spaces: HashMap<u32, Binding>,
    _connection_slot: Charge,
}

impl Session {
    /// Opens a session with a tenant ticket or a node ticket.
    pub(crate) fn open(shared: &Shared, ticket: &Ticket, hello: &Hello) -> Result<Self, Denied> {
        let transport = hello.transport;
        let caller = match ticket.kind {
            TicketKind::Tenant => Caller::Tenant(ticket.tenant),
            TicketKind::Node => Caller::Node(ticket.node),
            TicketKind::Space => {
                return Err(Denied::new(
                    AnswerStatus::Unauthenticated,
                    "a space ticket cannot open a connection; use a tenant ticket",
                ));
            }
        };
        if transport == TransportKind::SharedMemory && matches!(caller, Caller::Node(_)) {
            return Err(Denied::new(
                AnswerStatus::PermissionDenied,
                "a node ticket cannot use shared memory",
            ));
        }
        let has_all_rights = ticket.rights == Rights::ALL;
        if matches!(caller, Caller::Node(_)) && !has_all_rights {
            let text = "a node ticket must have all rights";
            return Err(Denied::new(AnswerStatus::PermissionDenied, text));
        }
        let config = &shared.config;
        let tenant = shared.tenant(ticket.tenant);
        let connection_slot = shared
            .connection_slots
            .take(caller, &tenant.connection_slots);
        let connection_slot = connection_slot
            .ok_or_else(|| Denied::new(AnswerStatus::Busy, shared.connection_slots.refusal()))?;
        Ok(Self {
            caller,
            transport,
            maps_extents: transport == TransportKind::SharedMemory && has_all_rights,
            tenant,
            grants: Budget::new(config.grant_bytes_max),
            pins: Budget::new(config.pin_bytes_max / 2),
            reads: Budget::new(config.pin_bytes_max / 2),
            deferred: Budget::new(DEFERRED_BYTES_MAX / 2),
            qos: shared.qos.tenant(match caller {
                Caller::Tenant(tenant) => tenant,
                Caller::Node(_) => Flow::REPAIR.id,
            }),
            backlog: Backlog::default(),
            holder: Holder::of(ticket),
            expires_at_s: ticket.expires_at_s,
            spaces: HashMap::default(),
            _connection_slot: connection_slot,
        })
    }

    /// Binds a space with a space ticket, or renews the session with a tenant or node ticket.
    pub(crate) fn bind(&mut self, shared: &Shared, ticket: &Ticket) -> Result<(), Denied> {
        let caller = match ticket.kind {
            TicketKind::Node => Caller::Node(ticket.node),
            TicketKind::Tenant | TicketKind::Space => Caller::Tenant(ticket.tenant),
        };
        if caller != self.caller {
            return Err(Denied::new(
                AnswerStatus::PermissionDenied,
                format!(
                    "the ticket belongs to {caller:?}, but the connection to {:?}",
                    self.caller
                ),
            ));
        }
        if ticket.kind != TicketKind::Space {
            let needs_all_rights = self.maps_extents || matches!(caller, Caller::Node(_));
            if needs_all_rights && ticket.rights != Rights::ALL {
                let text = "a restricted ticket cannot renew this connection; open a new one";
                return Err(Denied::new(AnswerStatus::PermissionDenied, text));
            }
            let holder = Holder::of(ticket);
            if holder.id != self.holder.id {
                // A revocation is listed only as long as its own holder's tickets can last.
                (self.holder, self.expires_at_s) = (holder, 0);
            }
            self.expires_at_s = self.expires_at_s.max(ticket.expires_at_s);
            return Ok(());
        }
        self.bind_space(shared, ticket)
    }

    fn bind_space(&mut self, shared: &Shared, ticket: &Ticket) -> Result<(), Denied> {
        let spec = SpaceSpec {
            tenant: ticket.tenant,
            space: ticket.space,
            block_bytes: ticket.block_bytes,
            ttl_s: ticket.ttl_s,
            priority: ticket.priority,
        };
        if ticket.needs_write_keys && ticket.rights.contains(Rights::DELETE) {
            let text = "a ticket that needs write keys cannot allow deletes";
            return Err(Denied::new(AnswerStatus::PermissionDenied, text));
        }
        if shared.is_dropped(spec.space) {
            return Err(dropped(spec.space));
        }
        match self.spaces.get(&spec.space) {
            None => self.make_room(shared)?,
            Some(known) if known.spec.block_bytes != spec.block_bytes => {
                return Err(Denied::new(
                    AnswerStatus::PermissionDenied,
                    format!(
                        "space {} is bound with blocks of {} bytes, the ticket says {}",
                        spec.space, known.spec.block_bytes, spec.block_bytes
                    ),
                ));
            }
            Some(_) => {}
        }
        let key = || SpaceKey::new(&ticket.cluster, ticket.tenant, ticket.space);
        let binding = Binding {
            spec,
            copies: match ticket.durable {
                true => ticket.copies.max(1),
                false => ticket.copies.max(SINGLE_HOLDERS),
            },
            stored_copies: ticket.copies.max(1),
            durable: ticket.durable,
            rights: ticket.rights,
            key: ticket.needs_write_keys.then(key),
            holder: Holder::of(ticket),
            expires_at_s: ticket.expires_at_s,
        };
        self.spaces.insert(spec.space, binding);
        Ok(())
    }

    /// Makes room for one more bound space. At the limit, it unbinds the spaces that were deleted
    /// or whose tickets have expired.
    fn make_room(&mut self, shared: &Shared) -> Result<(), Denied> {
        if self.spaces.len() < SPACES_PER_CONNECTION_MAX {
            return Ok(());
        }
        let now_s = shared.clock.wall_s();
        self.spaces
            .retain(|space, binding| now_s < binding.expires_at_s && !shared.is_dropped(*space));
        if self.spaces.len() < SPACES_PER_CONNECTION_MAX {
            return Ok(());
        }
        Err(Denied::new(
            AnswerStatus::Busy,
            format!("{SPACES_PER_CONNECTION_MAX} spaces are bound on this connection"),
        ))
    }

    /// Checks that the connection's own ticket has neither expired nor been revoked.
    ///
    /// A revoked ticket still opens a connection. Its client then sees refused requests and renews
    /// its tickets, whereas it would take a refused connection for a failed node.
    pub(crate) fn check_alive(&self, shared: &Shared, now_s: u64) -> Result<(), Denied> {
        if now_s < self.expires_at_s {
            return shared.revocations.check(&self.holder);
        }
        Err(Denied::new(
            AnswerStatus::Unauthenticated,
            format!(
                "the connection's ticket expired {} s ago; bind a new one",
                now_s - self.expires_at_s
            ),
        ))
    }

    /// Returns the settings of a bound space, if its ticket is valid and grants `right`.
    pub(crate) fn space(
        &self,
        shared: &Shared,
        space: u32,
        right: Rights,
    ) -> Result<SpaceSpec, Denied> {
        let now_s = shared.clock.wall_s();
        self.check_alive(shared, now_s)?;
        let Some(binding) = self.spaces.get(&space) else {
            return Err(match self.caller {
                Caller::Tenant(_) => Denied::new(
                    AnswerStatus::UnknownSpace,
                    format!("space {space} is not bound on this connection"),
                ),
                Caller::Node(_) => Denied::new(
                    AnswerStatus::PermissionDenied,
                    "a node ticket allows list and get only",
                ),
            });
        };
        if now_s >= binding.expires_at_s {
            return Err(Denied::new(
                AnswerStatus::Unauthenticated,
                format!(
                    "the ticket for space {space} expired {} s ago; bind a new one",
                    now_s - binding.expires_at_s
                ),
            ));
        }
        shared.revocations.check(&binding.holder)?;
        if shared.is_dropped(space) {
            return Err(dropped(space));
        }
        if !binding.rights.contains(right) {
            return Err(lacks_right(space, right));
        }
        Ok(binding.spec)
    }

    /// Checks that neither the connection's ticket nor that of a space has been revoked.
    pub(crate) fn check_holders(&self, shared: &Shared, space: u32) -> Result<(), Denied> {
        shared.revocations.check(&self.holder)?;
        let binding = self.spaces.get(&space);
        binding.map_or(Ok(()), |it| shared.revocations.check(&it.holder))
    }

    /// Whether the ticket of a space allows deletes, and thus writes that supersede other blocks.
    pub(crate) fn may_delete(&self, space: u32) -> bool {
        let binding = self.spaces.get(&space);
        binding.is_some_and(|binding| binding.rights.contains(Rights::DELETE))
    }

    /// Replaces the write keys of a put with block ids, if the space's ticket needs write keys.
    pub(crate) fn resolve_write_keys<'a>(
        &self,
        space: u32,
        names: impl Iterator<Item = &'a mut BlockId>,
    ) {
        if let Some(key) = self.space_key(space) {
            names.for_each(|name| *name = key.written_id(name));
        }
    }

    /// Returns the block ids for the `names` in a probe or confirm request. If the space's ticket
    /// requires write keys, the names are write keys and are converted.
    pub(crate) fn written_ids<'a>(&self, space: u32, names: &'a [BlockId]) -> Cow<'a, [BlockId]> {
        match self.space_key(space) {
            Some(key) => names.iter().map(|name| key.written_id(name)).collect(),
            None => Cow::Borrowed(names),
        }
    }

    fn space_key(&self, space: u32) -> Option<&SpaceKey> {
        self.spaces.get(&space)?.key.as_ref()
    }

    /// Returns how many nodes may hold each block of a space, according to its ticket. For an unbound
    /// space it returns the maximum, because peer nodes bind no spaces and may read any copy.
    pub(crate) fn copies(&self, space: u32) -> u8 {
        self.spaces
            .get(&space)
            .map_or(u8::MAX, |binding| binding.copies)
    }

    /// Returns how many replicas or chunks a block has, or 0 if the space is not bound.
    pub(crate) fn stored_copies(&self, space: u32) -> u8 {
        self.spaces.get(&space).map_or(0, |it| it.stored_copies)
    }

    /// Returns the size of a space's blocks, or 0 if the space is not bound.
    pub(crate) fn block_bytes(&self, space: u32) -> u32 {
        self.spaces.get(&space).map_or(0, |it| it.spec.block_bytes)
    }

    pub(crate) fn is_node(&self) -> bool {
        matches!(self.caller, Caller::Node(_))
    }

    /// Returns what this connection has queued.
    pub(crate) fn levels(&self) -> Levels {
        Levels {
            // With shared memory, blocks are pinned only while the client copies them. They are not
            // queued for sending, so they delay no other response.
            responses: match self.maps_extents {
                true => 0,
                false => self.pins.used_bytes(),
            },
            flash_reads: self.reads.used_bytes(),
            puts: self.grants.used_bytes(),
        }
    }

    pub(crate) fn is_durable(&self, space: u32) -> bool {
        self.spaces.get(&space).is_some_and(|it| it.durable)
    }

    /// Checks that the caller may read a space. Peer nodes may read any space.
    pub(crate) fn check_readable(&self, shared: &Shared, space: u32) -> Result<(), Denied> {
        match self.caller {
            Caller::Node(_) => self.check_alive(shared, shared.clock.wall_s()),
            Caller::Tenant(_) => self.space(shared, space, Rights::READ).map(|_| ()),
        }
    }

    /// Checks that the caller is a peer node with a valid ticket, as list requests require.
    pub(crate) fn check_node(&self, shared: &Shared) -> Result<(), Denied> {
        match self.caller {
            Caller::Node(_) => self.check_alive(shared, shared.clock.wall_s()),
            Caller::Tenant(_) => Err(Denied::new(
                AnswerStatus::PermissionDenied,
                "list needs a node ticket",
            )),
        }
    }
}

fn lacks_right(space: u32, right: Rights) -> Denied {
    let operations = match right {
        Rights::READ => "reads",
        Rights::PUT => "puts or pins",
        _ => "deletes",
    };
    Denied::new(
        AnswerStatus::PermissionDenied,
        format!("permission denied: the ticket for space {space} does not allow {operations}"),
    )
}

fn dropped(space: u32) -> Denied {
    Denied::new(
        AnswerStatus::UnknownSpace,
        format!("space {space} has been deleted"),
    )
}
