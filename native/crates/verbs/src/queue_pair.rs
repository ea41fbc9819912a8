use std::ffi::CStr;
use std::io;
use std::ptr::{self, NonNull};
use std::sync::Arc;

use crate::ffi::{
    AhAttr, GlobalRoute, QP_ACCESS_FLAGS, QP_AV, QP_DEST_QPN, QP_MAX_DEST_RD_ATOMIC,
    QP_MAX_QP_RD_ATOMIC, QP_MIN_RNR_TIMER, QP_PATH_MTU, QP_PKEY_INDEX, QP_PORT, QP_RETRY_CNT,
    QP_RNR_RETRY, QP_RQ_PSN, QP_SQ_PSN, QP_STATE, QP_TIMEOUT, QPS_ERR, QPS_INIT, QPS_RTR, QPS_RTS,
    QPT_RC, Qp, QpAttr, QpCap, QpInitAttr,
};
use crate::library::Library;
use crate::{Chain, CompletionQueue, Domain, Port, ReceiveQueue, VerbsError};

/// How often a packet is retransmitted. The value 7 would mean forever on some devices.
const RETRIES: u8 = 6;
/// How long a sender waits before a retry when no receive slot is posted (the RNR timer). The code
/// 18 means 5.12 ms. Slots run out only if a caller exceeds its limit on unanswered messages.
const NOT_READY_TIME: u8 = 18;
/// The inline sizes to try, in bytes. Verbs cannot query a driver's limit, and drivers refuse a
/// queue pair that exceeds it. Broadcom's limit is 208 or 96, and Intel's is 101 or 48.
const INLINE_SIZES: [u32; 5] = [256, 208, 96, 48, 0];

/// The sizes and the timeout of a queue pair.
#[derive(Debug, Clone, Copy)]
pub struct QueuePairSettings {
    /// The maximum number of outstanding work requests.
    pub work_max: u32,
    /// The maximum number of scatter/gather entries per work request.
    pub pieces_max: u32,
    /// The retransmission timeout as an exponent from 1 to 31. The time is 4.096 microseconds times
    /// two to this power.
    pub timeout: u8,
}

/// The packet header fields by which switches choose a priority queue.
#[derive(Debug, Clone, Copy, Default)]
pub struct Priority {
    /// The IP header's traffic class on RoCE v2: DSCP times 4, plus ECN.
    pub traffic_class: u8,
    /// The service level, 0 to 15. On Ethernet it is the VLAN priority.
    pub service_level: u8,
}

/// The other side of a queue pair.
#[derive(Debug, Clone, Copy)]
pub struct Peer {
    /// The number of the peer's queue pair.
    pub queue_pair: u32,
    /// The sequence number of the first packet that the peer sends.
    pub first_packet: u32,
    /// The GID of the peer's port.
    pub gid: [u8; 16],
    /// The local identifier (LID) of the peer's port within an InfiniBand subnet.
    pub lid: u16,
    /// The MTU of the peer's port as an `ibv_mtu` value: 1 for 256 bytes, up to 5 for 4,096.
    pub mtu: u8,
    /// The number of concurrent RDMA reads that the peer can serve.
    pub reads_max: u8,
}

/// One end of a reliable connection between two devices. The other side can only send messages to
/// it: no memory of this process is open to others through it.
#[derive(Debug)]
pub struct QueuePair {
    pair: NonNull<Qp>,
    domain: Arc<Domain>,
    port: Port,
    timeout: u8,
    inline_bytes: u32,
}

// SAFETY: only one thread uses it at a time, and libibverbs does not tie it to a thread.
unsafe impl Send for QueuePair {}

impl QueuePair {
    /// A queue pair that is connected to nothing yet.
    ///
    /// # Safety
    /// `completions` and `receives` must outlive it. If `receives` is not shared, no slot of it may
    /// be added or posted once the queue pair is dropped.
    ///
    /// # Errors
    /// [`VerbsError::Call`].
    pub unsafe fn new(
        domain: &Arc<Domain>,
        completions: &CompletionQueue,
        receives: &mut ReceiveQueue,
        port: &Port,
        settings: QueuePairSettings,
    ) -> Result<Self, VerbsError> {
        let device = &domain.device;
        let create = |inline_bytes: u32| {
            let mut attributes = QpInitAttr {
                qp_context: ptr::null_mut(),
                send_cq: completions.queue.as_ptr(),
                recv_cq: completions.queue.as_ptr(),
                srq: ptr::null_mut(),
                cap: QpCap {
                    max_send_wr: settings.work_max,
                    max_send_sge: settings.pieces_max,
                    max_inline_data: inline_bytes,
                    ..QpCap::default()
                },
                qp_type: QPT_RC,
                sq_sig_all: 0,
            };
            receives.configure(&mut attributes);
            // SAFETY: everything that the structure names is open, and the caller keeps it so.
            let pair =
                unsafe { (device.library.ibv_create_qp)(domain.pd.as_ptr(), &raw mut attributes) };
            device.checked("ibv_create_qp", pair).map(|pair| Self {
                pair,
                domain: Arc::clone(domain),
                port: port.clone(),
                timeout: settings.timeout,
                // Some drivers grant less than was asked for instead of refusing.
                inline_bytes: inline_bytes.min(attributes.cap.max_inline_data),
            })
        };
        let [largest, smaller @ ..] = INLINE_SIZES;
        let mut pair = smaller
            .into_iter()
            .fold(create(largest), |made, size| made.or_else(|_| create(size)))?;
        // Receives may be posted from this state on.
        let mut attributes = QpAttr {
            qp_state: QPS_INIT,
            port_num: port.port,
            ..QpAttr::default()
        };
        let mask = QP_STATE | QP_PKEY_INDEX | QP_PORT | QP_ACCESS_FLAGS;
        pair.modify(&mut attributes, mask)?;
        receives.attach(pair.pair);
        Ok(pair)
    }

    /// The largest message that may be sent inline, bytes.
    #[must_use]
    pub fn inline_bytes(&self) -> u32 {
        self.inline_bytes
    }

    /// Returns the queue pair's number on its device.
    #[must_use]
    pub fn number(&self) -> u32 {
        // SAFETY: open for as long as this value lives.
        unsafe { self.pair.as_ref().qp_num }
    }

    /// The number of its port on the device.
    #[must_use]
    pub fn port(&self) -> u8 {
        self.port.port
    }

    /// Returns what the peer needs to connect to this queue pair, with `first_packet` left at 0.
    ///
    /// # Errors
    /// [`VerbsError::Call`].
    pub fn address(&self) -> Result<Peer, VerbsError> {
        let port = self.domain.device.port(self.port.port)?;
        Ok(Peer {
            queue_pair: self.number(),
            first_packet: 0,
            gid: self.port.gid,
            lid: port.lid,
            mtu: port.active_mtu.clamp(1, 5) as u8,
            reads_max: self.domain.limits().reads_max,
        })
    }

    /// Returns the most bytes that one work request can transfer on the queue pair's port.
    ///
    /// # Errors
    /// [`VerbsError::Call`].
    pub fn run_bytes_max(&self) -> Result<u32, VerbsError> {
        let port = self.domain.device.port(self.port.port)?;
        Ok(port.max_msg_sz.clamp(1, 1 << 30))
    }

    /// Connects it; from here on messages arrive, and work may be posted.
    ///
    /// # Errors
    /// [`VerbsError::Call`].
    pub fn connect(
        &mut self,
        first_packet: u32,
        peer: &Peer,
        priority: Priority,
    ) -> Result<(), VerbsError> {
        let own = self.address()?;
        let mut attributes = QpAttr {
            qp_state: QPS_RTR,
            path_mtu: u32::from(own.mtu.min(peer.mtu)),
            dest_qp_num: peer.queue_pair,
            rq_psn: peer.first_packet,
            max_dest_rd_atomic: own.reads_max,
            min_rnr_timer: NOT_READY_TIME,
            ah_attr: path(&self.port, peer.gid, peer.lid, priority),
            ..QpAttr::default()
        };
        let path = QP_AV | QP_PATH_MTU | QP_DEST_QPN | QP_RQ_PSN;
        let mask = QP_STATE | path | QP_MAX_DEST_RD_ATOMIC | QP_MIN_RNR_TIMER;
        self.modify(&mut attributes, mask)?;
        attributes = QpAttr {
            qp_state: QPS_RTS,
            sq_psn: first_packet,
            timeout: self.timeout,
            retry_cnt: RETRIES,
            rnr_retry: RETRIES,
            max_rd_atomic: own.reads_max.min(peer.reads_max).max(1),
            ..QpAttr::default()
        };
        let tries = QP_TIMEOUT | QP_RETRY_CNT | QP_RNR_RETRY;
        self.modify(
            &mut attributes,
            QP_STATE | tries | QP_SQ_PSN | QP_MAX_QP_RD_ATOMIC,
        )
    }

    fn modify(&mut self, attributes: &mut QpAttr, mask: i32) -> Result<(), VerbsError> {
        let device = &self.domain.device;
        // SAFETY: a queue pair that this value owns, and a structure of the caller's frame.
        let result = unsafe {
            (device.library.ibv_modify_qp)(self.pair.as_ptr(), std::ptr::from_mut(attributes), mask)
        };
        device.check("ibv_modify_qp", result)
    }

    /// Posts the work requests of a chain in order, and empties the chain.
    ///
    /// # Safety
    /// Local memory must stay mapped and registered until its work request or a later one has
    /// completed, or all have been flushed after [`QueuePair::fail`]. Until then, source memory
    /// must not change, and destination memory must not be read.
    ///
    /// # Errors
    /// The queue is full, or the queue pair has failed. Part of the chain may have been posted.
    pub unsafe fn post(&mut self, chain: &mut Chain) -> io::Result<()> {
        let first = chain.linked();
        if first.is_null() {
            return Ok(());
        }
        let mut refused = ptr::null_mut();
        // SAFETY: the list is whole and the driver copies it; the caller vouches for the memory.
        let result = unsafe {
            let pair = self.pair.as_ptr();
            let post = (*(*pair).context).ops.post_send;
            post(pair, first, &raw mut refused)
        };
        chain.clear();
        match result {
            0 => Ok(()),
            code => Err(io::Error::from_raw_os_error(code.abs())),
        }
    }

    /// Moves the queue pair to the error state. It receives nothing more, and all outstanding work
    /// requests complete as [`crate::Done::Dropped`].
    pub fn fail(&mut self) {
        let mut attributes = QpAttr {
            qp_state: QPS_ERR,
            ..QpAttr::default()
        };
        // This fails only if the device is gone, which stops the queue pair anyway.
        let _ = self.modify(&mut attributes, QP_STATE);
    }
}

impl Drop for QueuePair {
    fn drop(&mut self) {
        // SAFETY: this value owns the queue pair, and destroys it only here.
        unsafe { (self.domain.device.library.ibv_destroy_qp)(self.pair.as_ptr()) };
    }
}

/// Returns the address handle attributes for the path from a local port to a remote one.
pub(crate) fn path(port: &Port, gid: [u8; 16], lid: u16, priority: Priority) -> AhAttr {
    let (halves, _) = gid.as_chunks::<8>();
    AhAttr {
        grh: GlobalRoute {
            dgid: [0, 1].map(|half| u64::from_ne_bytes(halves[half])),
            flow_label: 0,
            sgid_index: port.gid_index,
            hop_limit: 64,
            traffic_class: priority.traffic_class,
        },
        dlid: lid,
        sl: priority.service_level,
        is_global: 1,
        port_num: port.port,
        ..AhAttr::default()
    }
}

/// Returns libibverbs' description of a status of [`crate::Done::Failed`].
#[must_use]
pub fn status_text(status: u32) -> String {
    let Ok(library) = Library::get() else {
        return format!("status {status}");
    };
    // SAFETY: the library has a text for every number, which is never freed.
    let text = unsafe { CStr::from_ptr((library.ibv_wc_status_str)(status)) };
    text.to_string_lossy().into_owned()
}
