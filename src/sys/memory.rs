//! Returns unused memory of this process to the operating system, without affecting any data in use.

use std::io;
use std::ptr;

/// Returns the size of a memory page in bytes. ARM64 kernels use pages of 4, 16 or 64 KiB.
pub fn page_size() -> usize {
    // SAFETY: the call takes only an integer argument.
    usize::try_from(unsafe { libc::sysconf(libc::_SC_PAGESIZE) }).unwrap_or(MAX_PAGE_BYTES)
}

/// Releases free heap memory (malloc_trim(3)) and drops the program's code pages from the page table
/// (`MADV_DONTNEED` in madvise(2)). Code that runs again is faulted back in from the page cache, 16 pages at
/// a time.
///
/// Long-running programs call this function after occasional bursts of work. The resulting page faults cost a
/// few microseconds when the program next becomes active. Fails if madvise(2) fails.
pub fn release_unused() -> io::Result<()> {
    trim_heap();
    let (start, length) = code_range();
    // SAFETY: the range consists of read-only private mappings of the executable. Their pages are identical
    // to the file and are reloaded from it.
    match unsafe { libc::madvise(start as *mut libc::c_void, length, libc::MADV_DONTNEED) } {
        0 => Ok(()),
        _ => Err(io::Error::last_os_error()),
    }
}

/// Lets malloc keep up to `bytes` of freed memory for reuse until `release_unused` is called.
///
/// This helps programs that constantly allocate and free large buffers. Otherwise the kernel would reclaim
/// the pages on every free and zero them on every allocation.
pub fn retain_freed(bytes: i32) {
    #[cfg(target_env = "gnu")]
    // SAFETY: the calls take only integers. An out-of-range value is rejected without effect.
    unsafe {
        libc::mallopt(libc::M_MMAP_THRESHOLD, bytes);
        libc::mallopt(libc::M_TRIM_THRESHOLD, bytes);
    }
    #[cfg(not(target_env = "gnu"))]
    let _ = bytes;
}

/// Returns the start address and length of the executable's constants and code, rounded down to whole pages.
/// The range runs from the ELF header to the linker symbol `etext` (see end(3)).
fn code_range() -> (usize, usize) {
    unsafe extern "C" {
        static __executable_start: u8;
        static etext: u8;
    }
    let start = &raw const __executable_start as usize;
    let end = &raw const etext as usize & !(MAX_PAGE_BYTES - 1);
    (start, end.saturating_sub(start))
}

/// The largest page size of the supported architectures. An address aligned to this size is also aligned for
/// all smaller page sizes.
const MAX_PAGE_BYTES: usize = 64 << 10;

/// Releases free heap memory with malloc_trim(3), which only glibc provides.
#[cfg(target_env = "gnu")]
fn trim_heap() {
    // SAFETY: `malloc_trim` takes no pointer and only touches free memory.
    unsafe { libc::malloc_trim(0) };
}

#[cfg(not(target_env = "gnu"))]
fn trim_heap() {}

/// Number of bytes below the current stack frame that `trim_stack` releases. This is less than the gap that
/// the kernel keeps unmapped below the main thread's stack (`stack_guard_gap`, 1 MiB).
const STACK_TRIM_BYTES: usize = 256 << 10;

/// Releases the unused stack pages that earlier, more deeply nested function calls have touched. Does nothing
/// unless it is called on the main thread.
// If this function were inlined, the caller's frame could extend more than `RESERVED_BYTES` below the marker.
#[inline(never)]
pub fn trim_stack() {
    /// Stack space that is kept for this function and its callees.
    const RESERVED_BYTES: usize = 4 << 10;
    let stack_marker = 0u8;
    let end = (ptr::from_ref(&stack_marker) as usize - RESERVED_BYTES) & !(page_size() - 1);
    let start = end - STACK_TRIM_BYTES;
    let is_main_thread = nix::unistd::gettid() == nix::unistd::getpid();
    if is_main_thread {
        // SAFETY: in the main thread, this range contains only stack memory and ends below all live frames.
        // If part of it is unmapped, `madvise` handles the rest and then returns `ENOMEM`.
        unsafe { libc::madvise(start as *mut libc::c_void, end - start, libc::MADV_DONTNEED) };
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn code_range_covers_only_read_only_executable_mappings() {
        let (start, length) = code_range();
        let this = code_range_covers_only_read_only_executable_mappings as fn() as usize;
        assert!(start % page_size() == 0 && (start..start + length + MAX_PAGE_BYTES).contains(&this));
        let maps = std::fs::read_to_string("/proc/self/maps").unwrap();
        let mut within = 0;
        for line in maps.lines() {
            let (range, permissions) = line.split_once(' ').unwrap();
            let from = usize::from_str_radix(range.split_once('-').unwrap().0, 16).unwrap();
            if (start..start + length).contains(&from) {
                assert!(
                    !permissions.starts_with("rw") && !line.contains(" 00:00 0"),
                    "{line}"
                );
                within += 1;
            }
        }
        assert!(within > 0, "{maps}");
    }

    #[test]
    fn releasing_memory_preserves_code_and_data() {
        let live_data: Vec<u64> = (0..10_000).collect();
        drop(vec![1u8; 1 << 20]);
        release_unused().unwrap();
        assert!(live_data.iter().copied().eq(0..10_000));
    }
}
