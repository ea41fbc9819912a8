use std::ptr;

use crate::ffi::{SEND_INLINE, SEND_SIGNALED, SendWr, Sge, WR_RDMA_READ, WR_RDMA_WRITE, WR_SEND};

/// Work that is lined up for one queue pair, to be posted at once. Its memory is used again.
#[derive(Debug, Default)]
pub struct Chain {
    pub(crate) work: Vec<SendWr>,
    pub(crate) pieces: Vec<Sge>,
}

// SAFETY: the pointers in it are set and used by one post only.
unsafe impl Send for Chain {}

/// Memory of this process: address, bytes, and the key that opens it.
type Local = (*const u8, u32, u32);
/// Memory of the other side: address and key.
type Remote = (u64, u32);

impl Chain {
    /// Work in it.
    #[must_use]
    pub fn len(&self) -> usize {
        self.work.len()
    }

    /// Whether there is nothing to post.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.work.is_empty()
    }

    /// Writes local memory to the other side's.
    pub fn write(&mut self, id: u64, local: Local, remote: Remote) {
        self.push(id, WR_RDMA_WRITE, 0, local, remote);
    }

    /// Reads memory of the other side into local memory.
    pub fn read(&mut self, id: u64, local: Local, remote: Remote) {
        self.push(id, WR_RDMA_READ, 0, local, remote);
    }

    /// Lets the last write or read go on with other local memory; the other side's continues.
    pub fn extend_last(&mut self, local: Local) {
        self.work.last_mut().expect("work to extend").num_sge += 1;
        self.push_piece(local);
    }

    /// Sends a message. `inline`: its bytes are taken when it is posted, not later.
    pub fn send(&mut self, id: u64, local: Local, inline: bool) {
        let flags = if inline { SEND_INLINE } else { 0 };
        self.push(id, WR_SEND, flags, local, (0, 0));
    }

    /// Has the end of the last work told. Of others only a failure is.
    pub fn tell_last(&mut self) {
        if let Some(last) = self.work.last_mut() {
            last.send_flags |= SEND_SIGNALED;
        }
    }

    /// Forgets everything.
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

    /// Makes the list that a driver takes; null when there is nothing.
    pub(crate) fn linked(&mut self) -> *mut SendWr {
        let mut pieces = self.pieces.as_mut_ptr();
        let work = self.work.as_mut_ptr();
        for place in 0..self.work.len() {
            let is_last = place + 1 == self.work.len();
            // SAFETY: each work has as many pieces as it counts, in order; all stay where they are
            // until the next push.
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
