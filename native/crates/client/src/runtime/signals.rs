/// Blocks all signals on the calling thread, so that they go to the application's own threads.
pub(crate) fn block_signals() {
    // SAFETY: the signal set is a local variable, and these calls cannot fail with valid arguments.
    unsafe {
        let mut all: libc::sigset_t = std::mem::zeroed();
        libc::sigfillset(&raw mut all);
        libc::pthread_sigmask(libc::SIG_SETMASK, &raw const all, std::ptr::null_mut());
    }
}
