//! Returns unused memory to the system. After a load peak, glibc's allocator keeps freed memory,
//! often gigabytes, unless it is at the end of the heap.

#[cfg(target_env = "gnu")]
use std::time::Duration;

#[cfg(target_env = "gnu")]
const CHECK_INTERVAL: Duration = Duration::from_secs(20);

/// The amount of unused memory in bytes that the allocator may always keep.
#[cfg(target_env = "gnu")]
const UNUSED_MAX: usize = 64 << 20;

/// Starts a thread that periodically returns unused memory.
pub fn keep_returning() {
    #[cfg(target_env = "gnu")]
    {
        let started = std::thread::Builder::new().name("memory".into()).spawn(|| {
            let _ = nix::sys::signal::SigSet::all().thread_block();
            loop {
                std::thread::sleep(CHECK_INTERVAL);
                return_unused();
            }
        });
        if let Err(error) = started {
            tracing::warn!(%error, "cannot start the thread that returns unused memory");
        }
    }
}

/// Limits the unused memory at the end of each thread's heap, which [`return_all`] does not reach.
/// Otherwise glibc raises that limit to as much as 64 MiB when a large table is freed.
pub fn limit_unused_ends() {
    #[cfg(target_env = "gnu")]
    {
        // Setting one threshold fixes both. Values of the usual maximum size must need no mapping.
        const MAPPED_MIN: libc::c_int = 2 << 20;
        // SAFETY: thread-safe, without preconditions.
        unsafe {
            libc::mallopt(libc::M_MMAP_THRESHOLD, MAPPED_MIN);
            libc::mallopt(libc::M_TRIM_THRESHOLD, 2 * MAPPED_MIN);
        }
    }
}

/// Returns all unused memory now. It locks the heap for a time that grows with its size.
pub fn return_all() {
    // SAFETY: thread-safe, without preconditions.
    #[cfg(target_env = "gnu")]
    unsafe {
        libc::malloc_trim(0)
    };
}

/// Returns unused memory if it exceeds `UNUSED_MAX` and a quarter of the memory in use.
#[cfg(target_env = "gnu")]
fn return_unused() {
    // `mallinfo2` visits every free block, and locks the heap meanwhile.
    if resident() <= UNUSED_MAX {
        return;
    }
    // SAFETY: takes no arguments and returns a struct of numbers.
    let heap = unsafe { libc::mallinfo2() };
    let in_use = heap.uordblks + heap.hblkhd;
    let unused = resident().saturating_sub(in_use);
    if unused > UNUSED_MAX.max(in_use / 4) {
        return_all();
        let after = resident();
        tracing::debug!(unused, resident = after, "returned unused memory to the system");
    }
}

/// Returns the resident set size in bytes; 0 if it cannot be read.
#[cfg(target_env = "gnu")]
fn resident() -> usize {
    let pages = std::fs::read_to_string("/proc/self/statm").ok();
    let pages = pages.and_then(|text| text.split(' ').nth(1)?.parse::<usize>().ok());
    pages.unwrap_or(0) * rustix::param::page_size()
}
