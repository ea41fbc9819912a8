//! Start-time fair queueing (Goyal, Vin and Cheng, 1996). Latency-bound work gets a head start, the
//! "warp" of borrowed-virtual-time scheduling (Duda and Cheriton, 1999).
//!
//! Each flow has a tag: the service that it has received, divided by its weight. The backlogged
//! flow with the lowest tag is served next. Costs are charged after the work, when they are known.

use std::collections::{BTreeSet, VecDeque};

use foldhash::HashMap;

/// Units of virtual time for one unit of cost at weight 1.
const SCALE: i128 = 1 << 16;
/// The most urgent items in a row that are served ahead of a bulk item of the same flow.
const URGENT_IN_A_ROW_MAX: u32 = 8;
/// The minimum number of flows at which idle ones are removed from the table.
const FLOWS_KEPT_MIN: usize = 64;

/// A party that shares a resource with others.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Flow {
    /// The flow's unique id.
    pub id: u32,
    /// The flow's share relative to the other flows; 0 counts as 1.
    pub weight: u32,
}

impl Flow {
    /// Rebalancing and repair at the default weight. Tenants are numbered from 1.
    pub const REPAIR: Self = Self { id: 0, weight: 1 };

    fn virtual_time_of(self, cost: u64) -> i128 {
        i128::from(cost) * i128::from(SCALE as u32 / self.weight.clamp(1, SCALE as u32))
    }
}

/// Whether an item is latency-bound.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Priority {
    /// Served before the bulk items of its flow. It is also served before other flows, unless its
    /// flow has had far more than its share. Its full cost is charged, so it gains no throughput.
    Urgent,
    /// Served when it is its flow's turn.
    Bulk,
}

struct FlowState<T> {
    flow: Flow,
    tag: i128,
    /// The flow's sort key in `FairQueue::order` while it has items.
    key: Option<i128>,
    urgent: VecDeque<T>,
    bulk: VecDeque<T>,
    urgent_in_a_row: u32,
}

impl<T> FlowState<T> {
    fn next_priority(&self) -> Option<Priority> {
        match (self.urgent.is_empty(), self.bulk.is_empty()) {
            (true, true) => None,
            (false, true) => Some(Priority::Urgent),
            (false, false) if self.urgent_in_a_row < URGENT_IN_A_ROW_MAX => Some(Priority::Urgent),
            _ => Some(Priority::Bulk),
        }
    }
}

/// The virtual clock, and the backlogged flows in the order of service.
struct Order {
    flows: BTreeSet<(i128, u32)>,
    /// The highest tag at which any service has started.
    now: i128,
    /// The lowest tag that a flow can have when it becomes active after being idle.
    floor: i128,
    credit: u64,
}

impl Order {
    fn place<T>(&mut self, state: &mut FlowState<T>) {
        let key = state.next_priority().map(|priority| match priority {
            Priority::Bulk => state.tag,
            // The head start is at most `credit`. With more, serving this flow would raise `floor`
            // above the tags of the flows that it overtakes.
            Priority::Urgent => state.tag - state.flow.virtual_time_of(self.credit),
        });
        if let Some(old) = std::mem::replace(&mut state.key, key) {
            self.flows.remove(&(old, state.flow.id));
        }
        if let Some(key) = key {
            self.flows.insert((key, state.flow.id));
        }
    }
}

/// A work-conserving queue that serves flows in proportion to their weights.
pub struct FairQueue<T> {
    flows: HashMap<u32, FlowState<T>>,
    order: Order,
    len: usize,
    flows_kept: usize,
}

impl<T> FairQueue<T> {
    /// Returns an empty queue. A flow that was idle can catch up on at most `credit` units of cost
    /// that another flow was served meanwhile. A short pause thus does not cost a flow its share.
    #[must_use]
    pub fn new(credit: u64) -> Self {
        Self {
            flows: HashMap::default(),
            order: Order {
                flows: BTreeSet::new(),
                now: 0,
                floor: 0,
                credit,
            },
            len: 0,
            flows_kept: FLOWS_KEPT_MIN,
        }
    }

    /// Returns the number of items.
    #[must_use]
    pub fn len(&self) -> usize {
        self.len
    }

    /// Returns whether there is no item.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// Returns the number of items of one flow.
    #[must_use]
    pub fn len_of(&self, flow: Flow) -> usize {
        let state = self.flows.get(&flow.id);
        state.map_or(0, |state| state.urgent.len() + state.bulk.len())
    }

    /// Returns whether a flow has received no more than its share.
    #[must_use]
    pub fn is_within_share(&self, flow: Flow) -> bool {
        let state = self.flows.get(&flow.id);
        state.is_none_or(|state| state.tag <= self.order.now)
    }

    /// Adds an item to its flow, whose weight may differ from last time.
    pub fn push(&mut self, flow: Flow, priority: Priority, item: T) {
        if self.flows.len() >= self.flows_kept {
            self.forget_idle_flows();
        }
        let floor = self.order.floor;
        let state = self.flows.entry(flow.id).or_insert_with(|| FlowState {
            flow,
            tag: floor,
            key: None,
            urgent: VecDeque::new(),
            bulk: VecDeque::new(),
            urgent_in_a_row: 0,
        });
        let before = state.next_priority();
        state.flow = flow;
        state.tag = state.tag.max(floor);
        match priority {
            Priority::Urgent => state.urgent.push_back(item),
            Priority::Bulk => state.bulk.push_back(item),
        }
        self.len += 1;
        if state.next_priority() != before {
            self.order.place(state);
        }
    }

    /// Takes the item that is due. The caller then reports its cost with [`FairQueue::charge`].
    pub fn pop(&mut self) -> Option<(Flow, Priority, T)> {
        let (_, id) = self.order.flows.first()?;
        let state = self.flows.get_mut(id)?;
        let priority = state.next_priority()?;
        let item = if priority == Priority::Urgent {
            state.urgent_in_a_row += u32::from(!state.bulk.is_empty());
            state.urgent.pop_front()?
        } else {
            state.urgent_in_a_row = 0;
            state.bulk.pop_front()?
        };
        self.len -= 1;
        self.order.place(state);
        Some((state.flow, priority, item))
    }

    /// Counts the cost of the item that was taken last against its flow.
    pub fn charge(&mut self, flow: Flow, cost: u64) {
        let Some(state) = self.flows.get_mut(&flow.id).filter(|_| cost > 0) else {
            return;
        };
        let order = &mut self.order;
        order.now = order.now.max(state.tag);
        order.floor = (order.floor).max(state.tag - flow.virtual_time_of(order.credit));
        state.tag += flow.virtual_time_of(cost);
        order.place(state);
    }

    /// Takes out the items that match. The others keep their order, and no flow is charged.
    pub fn extract_if(&mut self, mut matches: impl FnMut(&T) -> bool) -> Vec<T> {
        let mut extracted = Vec::new();
        for state in self.flows.values_mut() {
            for items in [&mut state.urgent, &mut state.bulk] {
                for item in std::mem::take(items) {
                    match matches(&item) {
                        true => extracted.push(item),
                        false => items.push_back(item),
                    }
                }
            }
            self.order.place(state);
        }
        self.len -= extracted.len();
        extracted
    }

    /// Takes out every item.
    pub fn drain(&mut self) -> impl Iterator<Item = T> {
        self.len = 0;
        self.order.flows.clear();
        let states = self.flows.drain();
        states.flat_map(|(_, state)| state.urgent.into_iter().chain(state.bulk))
    }

    fn forget_idle_flows(&mut self) {
        let floor = self.order.floor;
        self.flows
            .retain(|_, state| state.key.is_some() || state.tag > floor);
        self.flows_kept = FLOWS_KEPT_MIN.max(2 * self.flows.len());
    }
}
