//! Pauses a thread at a chosen instruction of a call, as a preemption could. For tests on x86-64.
//!
//! The thread sets the processor's trap flag, so that it gets a `SIGTRAP` after each instruction, or
//! a breakpoint, which raises that signal at one address. The handler blocks at the chosen place.
//! Instructions within [`Unpaused`] are no places.

mod breakpoint;
mod tour;

use std::alloc::{GlobalAlloc, Layout, System};
use std::cell::Cell;
use std::ffi::{c_int, c_void};
use std::sync::Once;
use std::sync::atomic::{Ordering::SeqCst, compiler_fence};

use self::breakpoint::Breakpoint;
pub use self::tour::Tour;

const TRAP_FLAG: i64 = 1 << 8;

/// Where a call is paused.
#[derive(Debug)]
pub enum Place<'a> {
    /// After the atomic read-modify-write or system call with this index. That is where other threads
    /// most often see a change.
    Synchronizing(u64),
    /// Before an instruction at which the tour has not paused yet.
    Next(&'a mut Tour),
}

struct Trace<'a> {
    place: Place<'a>,
    /// Whether the instruction that has just run is a synchronizing one.
    has_synchronized: bool,
    breakpoint: Option<Breakpoint>,
    pause: Option<&'a mut dyn FnMut(i64)>,
}

thread_local! {
    static TRACE: Cell<*mut Trace<'static>> = const { Cell::new(std::ptr::null_mut()) };
    static IS_ALLOCATING: Cell<bool> = const { Cell::new(false) };
}

/// Runs `call`, and interrupts it with `pause` if it reaches `place`. `pause` gets the address.
///
/// # Safety
/// `pause` runs in a signal handler in the middle of `call`. It must not panic, and must use nothing of this
/// thread that `call` may be using, such as a thread-local or a lock.
unsafe fn interrupt<'a>(
    mut place: Place<'a>,
    pause: &'a mut dyn FnMut(i64),
    call: &mut dyn FnMut(),
) {
    /// Ends the trace also if `call` panics. The handler then clears the flag.
    struct Tracing;
    impl Drop for Tracing {
        fn drop(&mut self) {
            TRACE.set(std::ptr::null_mut());
            compiler_fence(SeqCst);
        }
    }

    install_handler();
    let breakpoint = match &mut place {
        Place::Synchronizing(_) => None,
        Place::Next(tour) => tour.begin_call(),
    };
    let flags = if breakpoint.is_some() { 0 } else { TRAP_FLAG };
    let mut trace = Trace {
        place,
        has_synchronized: false,
        breakpoint,
        pause: Some(pause),
    };
    TRACE.set((&raw mut trace).cast());
    let _tracing = Tracing;
    // SAFETY: this only sets the trap flag, for which a handler is installed.
    unsafe { std::arch::asm!("pushfq", "or qword ptr [rsp], {}", "popfq", in(reg) flags) };
    call();
}

/// The pause of one call, which another thread waits for and ends.
#[derive(Debug, Default)]
pub struct Pause {
    /// Set once the thread is paused, or its call has ended without a pause.
    is_decided: crate::Flag,
    has_begun: crate::Flag,
    is_over: crate::Flag,
}

impl Pause {
    /// Runs `call`, and pauses it at `place`, until [`Pause::during`] returns.
    ///
    /// # Errors
    /// Describes the place if that takes longer than `patience`, after which the call goes on.
    pub fn run(
        &self,
        place: Place<'_>,
        patience: std::time::Duration,
        call: &mut dyn FnMut(),
    ) -> Result<(), String> {
        let mut late_at = None;
        let pause = &mut |address| {
            self.has_begun.set();
            self.is_decided.set();
            late_at = (!self.is_over.wait(Some(patience))).then_some(address);
        };
        // SAFETY: flags use only atomics, the clock and futexes.
        unsafe { interrupt(place, pause, call) };
        self.skip();
        // The executable is loaded at a random address, so only a distance identifies the instruction.
        let origin = on_trap as *const () as i64;
        late_at.map_or(Ok(()), |it: i64| Err(format!("on_trap{:+}", it - origin)))
    }

    /// Tells [`Pause::during`] that no pause will begin any more.
    pub fn skip(&self) {
        self.is_decided.set();
    }

    /// Runs `work` while the other thread is paused. Returns `None` if its call has ended without a pause.
    pub fn during<T>(&self, work: impl FnOnce() -> T) -> Option<T> {
        self.is_decided.wait(None);
        let result = self.has_begun.is_set().then(work);
        self.is_over.set();
        result
    }
}

fn install_handler() {
    static INSTALLED: Once = Once::new();
    INSTALLED.call_once(|| {
        // SAFETY: all zeros are a valid `sigaction`, with an empty mask.
        let mut action: libc::sigaction = unsafe { std::mem::zeroed() };
        (action.sa_sigaction, action.sa_flags) = (on_trap as *const () as usize, libc::SA_SIGINFO);
        // SAFETY: the handler has the signature that `SA_SIGINFO` asks for.
        let result =
            unsafe { libc::sigaction(libc::SIGTRAP, &raw const action, std::ptr::null_mut()) };
        assert_eq!(result, 0);
    });
}

extern "C" fn on_trap(_: c_int, _: *mut libc::siginfo_t, context: *mut c_void) {
    // SAFETY: the kernel passes the registers of the interrupted thread.
    let registers = unsafe { &mut (*context.cast::<libc::ucontext_t>()).uc_mcontext.gregs };
    // SAFETY: `interrupt` keeps the trace alive while it is set, and does not access it meanwhile.
    let trace = unsafe { TRACE.get().as_mut() };
    // The handler's own copy could run into a breakpoint.
    if registers[libc::REG_EFL as usize] & TRAP_FLAG != 0 {
        finish_repetition(registers);
    }
    let goes_on = trace.is_some_and(|trace| trace.step(registers[libc::REG_RIP as usize]));
    if !goes_on {
        registers[libc::REG_EFL as usize] &= !TRAP_FLAG;
    }
}

/// Does the work of a `rep movsb` or `rep stosb` that is about to run. That is how libc copies and fills large
/// buffers, and it would trap once for each byte.
fn finish_repetition(registers: &mut [i64]) {
    let [code, to, from, count, value] = [
        libc::REG_RIP,
        libc::REG_RDI,
        libc::REG_RSI,
        libc::REG_RCX,
        libc::REG_RAX,
    ]
    .map(|it| it as usize);
    let pointer =
        |register: usize| std::ptr::with_exposed_provenance_mut::<u8>(registers[register] as usize);
    let bytes = registers[count];
    match code_byte(registers[code], 0) == 0xF3 {
        true if code_byte(registers[code], 1) == 0xA4 => {
            // SAFETY: the thread was about to copy these bytes, and libc does that only without an overlap
            // that would make the result differ.
            unsafe { std::ptr::copy(pointer(from), pointer(to), bytes as usize) };
            registers[from] += bytes;
        }
        true if code_byte(registers[code], 1) == 0xAA => {
            // SAFETY: the thread was about to fill these bytes.
            unsafe { pointer(to).write_bytes(registers[value] as u8, bytes as usize) };
        }
        _ => return,
    }
    (registers[to], registers[count]) = (registers[to] + bytes, 0);
}

/// Returns a byte of the instruction at `address`. The second may be read only after a prefix or an escape.
fn code_byte(address: i64, index: usize) -> u8 {
    let code: *const u8 = std::ptr::with_exposed_provenance(address as usize);
    // SAFETY: the thread is about to run this instruction, and the byte is a part of it.
    unsafe { code.wrapping_add(index).read() }
}

impl Trace<'_> {
    /// Follows an instruction. `next` is the address of the one after it. Returns `false` after the pause.
    fn step(&mut self, next: i64) -> bool {
        let has_synchronized = std::mem::replace(&mut self.has_synchronized, synchronizes(next));
        let is_reached = match &mut self.place {
            _ if self.pause.is_none() => return false,
            _ if IS_ALLOCATING.get() => false,
            Place::Next(tour) => tour.pauses_at(next),
            Place::Synchronizing(0) => has_synchronized,
            Place::Synchronizing(left) => {
                *left -= u64::from(has_synchronized);
                false
            }
        };
        if is_reached {
            // SAFETY: this returns the address of this thread's `errno`, which the call may be about to read.
            let errno = unsafe { libc::__errno_location() };
            // SAFETY: as above.
            let saved = unsafe { errno.read() };
            drop(self.breakpoint.take());
            self.pause.take().into_iter().for_each(|pause| pause(next));
            // SAFETY: as above.
            unsafe { errno.write(saved) };
        }
        !is_reached
    }
}

/// Returns whether the instruction at `address` has a `lock` prefix, or is an `xchg` or a `syscall`.
fn synchronizes(address: i64) -> bool {
    let byte = |index| code_byte(address, index);
    match byte(0) {
        0xF0 | 0x86 | 0x87 => true,
        0x40..=0x4F | 0x66 => matches!(byte(1), 0xF0 | 0x86 | 0x87),
        0x0F => byte(1) == 0x05,
        _ => false,
    }
}

/// The system's allocator, within which no thread is paused. It has locks, so other threads could wait.
#[derive(Debug)]
pub struct Unpaused;

fn unpaused<T>(call: impl FnOnce() -> T) -> T {
    IS_ALLOCATING.set(true);
    // The compiler knows that `malloc` does not read the flag, and would remove the store.
    compiler_fence(SeqCst);
    let result = std::hint::black_box(call());
    compiler_fence(SeqCst);
    IS_ALLOCATING.set(false);
    result
}

// SAFETY: every call is passed on unchanged to `System`, and the thread-local never allocates.
unsafe impl GlobalAlloc for Unpaused {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        // SAFETY: the caller upholds the same contract.
        unpaused(|| unsafe { System.alloc(layout) })
    }

    unsafe fn dealloc(&self, memory: *mut u8, layout: Layout) {
        // SAFETY: the caller upholds the same contract.
        unpaused(|| unsafe { System.dealloc(memory, layout) });
    }
}
