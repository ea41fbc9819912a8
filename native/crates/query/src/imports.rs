//! Redirects the calls that one loaded library makes to a function of the C library.
//!
//! The dynamic linker has stored the function's address in the library's global offset table, which
//! lies in its RELRO segment. Other libraries in the process are not affected.

use std::ffi::{CStr, c_int, c_void};
use std::io;
use std::ops::Range;

/// Makes the library at `path` call `replacement` in place of the function `name`.
///
/// # Safety
/// `replacement` has the signature of that function, and no thread is running the library's code.
pub unsafe fn redirect(path: &CStr, name: &CStr, replacement: *const ()) -> io::Result<()> {
    let segment = relro_segment(path);
    // SAFETY: `name` is a C string, and the other calls take no pointers.
    let (original, page) = unsafe {
        let page = libc::sysconf(libc::_SC_PAGESIZE) as usize;
        (
            libc::dlsym(libc::RTLD_DEFAULT, name.as_ptr()) as usize,
            page,
        )
    };
    let words = segment.start.next_multiple_of(8)..segment.end / 8 * 8;
    let mut count = 0;
    for address in words.step_by(8) {
        let (slot, start) = (address as *mut usize, address / page * page);
        // SAFETY: the slot is aligned and in a mapped segment, which is made writable before the
        // write. A partial last page stays writable, as the dynamic linker left it.
        unsafe {
            if original != 0 && slot.read() == original {
                protect(start, page, libc::PROT_READ | libc::PROT_WRITE)?;
                slot.write(replacement as usize);
                if start + page <= segment.end {
                    protect(start, page, libc::PROT_READ)?;
                }
                count += 1;
            }
        }
    }
    if count == 0 {
        return Err(io::Error::other(format!(
            "{path:?} does not import {name:?}"
        )));
    }
    Ok(())
}

unsafe fn protect(start: usize, length: usize, access: c_int) -> io::Result<()> {
    // SAFETY: the caller owns the protection of these pages.
    match unsafe { libc::mprotect(start as *mut c_void, length, access) } {
        0 => Ok(()),
        _ => Err(io::Error::last_os_error()),
    }
}

/// Returns the addresses of a library's RELRO segment, or none if it is not loaded.
fn relro_segment(path: &CStr) -> Range<usize> {
    type Search<'a> = (&'a CStr, Range<usize>);

    unsafe extern "C" fn visit(
        info: *mut libc::dl_phdr_info,
        _: usize,
        data: *mut c_void,
    ) -> c_int {
        // SAFETY: the dynamic linker describes a loaded library, and `data` is the search below.
        let (info, search, name, headers) = unsafe {
            let info = &*info;
            let headers = std::slice::from_raw_parts(info.dlpi_phdr, info.dlpi_phnum.into());
            let name = CStr::from_ptr(info.dlpi_name);
            (info, &mut *data.cast::<Search<'_>>(), name, headers)
        };
        let relro = headers.iter().find(|it| it.p_type == libc::PT_GNU_RELRO);
        if let Some(header) = relro.filter(|_| name == search.0) {
            let start = (info.dlpi_addr + header.p_vaddr) as usize;
            search.1 = start..start + header.p_memsz as usize;
        }
        0
    }

    let mut search: Search<'_> = (path, 0..0);
    // SAFETY: `search` outlives the call.
    unsafe { libc::dl_iterate_phdr(Some(visit), (&raw mut search).cast()) };
    search.1
}
