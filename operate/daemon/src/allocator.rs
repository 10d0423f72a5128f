//! The binary's allocator. docs/design/operation.md#memory compares it with the alternatives.

#[global_allocator]
static ALLOCATOR: tikv_jemallocator::Jemalloc = tikv_jemallocator::Jemalloc;

/// Options for jemalloc; see TUNING in jemalloc(3). The environment variable `_RJEM_MALLOC_CONF` overrides them.
///
/// - With a single arena, memory that one thread frees can be reused by all others.
/// - A thread's cache can take over 1 MiB by default, and an idle thread does not release it.
/// - The background thread returns free pages to the kernel even while the broker is idle.
/// - A transparent huge page would stay resident as long as any of its 2 MiB is in use.
// SAFETY: jemalloc declares this symbol as a weak `const char *`, and nothing else defines it. A reference to a byte
// array has the same layout, and the array ends with NUL.
#[expect(unsafe_code, reason = "jemalloc reads its options before `main` runs")]
#[unsafe(export_name = "_rjem_malloc_conf")]
static OPTIONS: &[u8; 104] =
    b"narenas:1,tcache_max:1024,tcache_nslots_small_max:32,background_thread:true,dirty_decay_ms:20,thp:never\0";
