use std::ptr;

use crate::ffi::{SEND_INLINE, SEND_SIGNALED, SendWr, Sge, WR_RDMA_READ, WR_RDMA_WRITE, WR_SEND};

/// A reusable list of work requests that are posted to one queue pair in a single call.
#[derive(Debug, Default)]
pub struct Chain {
    pub(crate) work: Vec<SendWr>,
    pub(crate) pieces: Vec<Sge>,
}

// SAFETY: the pointers inside are set by each post, and used only during that call.
unsafe impl Send for Chain {}

/// A range of local memory: address, length and local key.
type Local = (*const u8, u32, u32);
/// A location in the peer's memory: address and remote key.
type Remote = (u64, u32);

impl Chain {
    /// Returns the number of work requests.
    #[must_use]
    pub fn len(&self) -> usize {
        self.work.len()
    }

    /// Whether there is nothing to post.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.work.is_empty()
    }

    /// Appends an RDMA write from local to remote memory.
    pub fn write(&mut self, id: u64, local: Local, remote: Remote) {
        self.push(id, WR_RDMA_WRITE, 0, local, remote);
    }

    /// Appends an RDMA read from remote to local memory.
    pub fn read(&mut self, id: u64, local: Local, remote: Remote) {
        self.push(id, WR_RDMA_READ, 0, local, remote);
    }

    /// Adds a scatter/gather entry to the last write or read, which extends its remote range.
    pub fn extend_last(&mut self, local: Local) {
        self.work.last_mut().expect("work to extend").num_sge += 1;
        self.push_piece(local);
    }

    /// Appends a send. With `inline`, the bytes are copied when the chain is posted.
    pub fn send(&mut self, id: u64, local: Local, inline: bool) {
        let flags = if inline { SEND_INLINE } else { 0 };
        self.push(id, WR_SEND, flags, local, (0, 0));
    }

    /// Requests a completion for the last work request. The others only report failures.
    pub fn tell_last(&mut self) {
        if let Some(last) = self.work.last_mut() {
            last.send_flags |= SEND_SIGNALED;
        }
    }

    /// Removes all work requests.
    pub fn clear(&mut self) {
        self.work.clear();
        self.pieces.clear();
    }

    fn push_piece(&mut self, (address, bytes, key): Local) {
        self.pieces.push(Sge {
            addr: address as u64,
            length: bytes,
            lkey: key,
        });
    }

    fn push(&mut self, id: u64, opcode: u32, flags: u32, local: Local, remote: Remote) {
        self.push_piece(local);
        self.work.push(SendWr {
            wr_id: id,
            next: ptr::null_mut(),
            sg_list: ptr::null_mut(),
            num_sge: 1,
            opcode,
            send_flags: flags,
            imm_data: 0,
            remote_addr: remote.0,
            rkey: remote.1,
            _rest: [0; 19],
        });
    }

    /// Links the work requests into the list that the driver takes. Returns null if there are none.
    pub(crate) fn linked(&mut self) -> *mut SendWr {
        let mut pieces = self.pieces.as_mut_ptr();
        let work = self.work.as_mut_ptr();
        for place in 0..self.work.len() {
            let is_last = place + 1 == self.work.len();
            // SAFETY: `pieces` holds `num_sge` entries for each work request, in order, and neither
            // vector moves until the next push.
            unsafe {
                (*work.add(place)).sg_list = pieces;
                pieces = pieces.add((*work.add(place)).num_sge as usize);
                (*work.add(place)).next = match is_last {
                    true => ptr::null_mut(),
                    false => work.add(place + 1),
                };
            }
        }
        match self.work.is_empty() {
            true => ptr::null_mut(),
            false => work,
        }
    }
}
