//! Fallback when seccomp, a sysctl or the locked memory limit blocks io_uring or another call.
//!
//! Filters cannot be removed, so these tests re-execute the test binary to run `child_process`.

use std::process::Command;

use pelton_rings::PageBuf;

use super::{Fixture, pattern, read};
use crate::syscall::check;
use crate::{
    Backend, CommitRoute, DiskChoice, DiskPlan, FileId, Op, Priority, ThreadPolicy, Verdict,
    host_report, thread_policy,
};

const ROLE: &str = "PELTON_TEST_CHILD";

/// Runs a child, asserts that it succeeds and returns its output.
fn child(role: &str) -> String {
    let program = std::env::current_exe().expect("this test binary");
    let output = Command::new(program)
        .args([
            "--exact",
            "tests::seccomp::child_process",
            "--ignored",
            "--nocapture",
        ])
        .env(ROLE, role)
        .env_remove("DISK")
        .env_remove("PELTON_DISK")
        .output()
        .expect("a child");
    let text = String::from_utf8_lossy(&output.stdout).into_owned();
    let errors = String::from_utf8_lossy(&output.stderr);
    assert!(
        output.status.success(),
        "{role}: {}\n{text}\n{errors}",
        output.status
    );
    text
}

/// The child's entry point. The environment selects its role.
#[test]
#[ignore = "run by the other tests of this file, as a child with a role"]
fn child_process() {
    let Ok(role) = std::env::var(ROLE) else {
        return;
    };
    match role.as_str() {
        "uncounted" => {
            limit_memlock(0);
            become_nobody();
            let ring = io_uring::IoUring::new(8);
            println!(
                "{}",
                if ring.is_ok() {
                    "rings are free"
                } else {
                    "rings count"
                }
            );
            return;
        }
        "memlock" => {
            limit_memlock(16 << 10);
            become_nobody();
        }
        "memlock-many" => {
            limit_memlock(64 << 10);
            become_nobody();
            return memlock_many();
        }
        "no pwritev2" => return commit_without_pwritev2(),
        "2,048 CPUs" => return find_cpus_among_many(),
        "priorities" => return set_priorities_under_filters(),
        "late" => return forbid_a_ring_in_use(libc::EPERM),
        "late EAGAIN" => return forbid_a_ring_in_use(libc::EAGAIN),
        "TRAP after a probe" => {
            DiskPlan::decide(DiskChoice::Auto, 1).expect("auto never fails");
            filter(ALL, libc::SECCOMP_RET_TRAP);
        }
        "EPERM" => filter(ALL, libc::SECCOMP_RET_ERRNO | libc::EPERM as u32),
        "ENOSYS" => filter(ALL, libc::SECCOMP_RET_ERRNO | libc::ENOSYS as u32),
        "TRAP" => filter(ALL, libc::SECCOMP_RET_TRAP),
        "TRAP enter" => filter(&[libc::SYS_io_uring_enter], libc::SECCOMP_RET_TRAP),
        "EPERM register" => {
            filter(
                &[libc::SYS_io_uring_register],
                libc::SECCOMP_RET_ERRNO | libc::EPERM as u32,
            );
        }
        "harmless" => filter(
            &[libc::SYS_ptrace],
            libc::SECCOMP_RET_ERRNO | libc::EPERM as u32,
        ),
        other => panic!("no role {other}"),
    }
    let plan = DiskPlan::decide(DiskChoice::Auto, 1).expect("auto never fails");
    println!("report: {}", plan.report());
    match DiskPlan::decide(DiskChoice::Uring, 1) {
        Ok(_) => println!("uring: available"),
        Err(error) => println!("uring: {error}"),
    }
    let mut fixture = Fixture::new(&plan, "child");
    let bytes = pattern(1 << 16);
    fixture.file(1, &bytes, true);
    let done = fixture.one(read(1, 4096, 8192, true));
    assert_eq!(done.result.expect("a read"), 8192);
    assert!(done.memory.expect("the memory").as_slice() == &bytes[4096..12_288]);
    fixture
        .one(Op::Sync { file: FileId(1) })
        .result
        .expect("a sync");
    println!("works");
}

/// Asserts that the child falls back to the pool and reports `cause` and `remedy`.
fn check_fallback(role: &str, cause: &str, remedy: &str) {
    let text = child(role);
    let line = |start: &str| {
        text.lines()
            .find(|line| line.contains(start))
            .unwrap_or_default()
    };
    let report = line("report: ");
    assert!(
        report.contains("pread pool") && report.contains(cause),
        "{role}: {text}"
    );
    assert!(report.contains(remedy), "{role}: {text}");
    // Requiring io_uring fails with the same cause and remedy.
    let uring = line("uring: ");
    assert!(
        uring.contains("required but unavailable") && uring.contains(cause),
        "{role}: {text}"
    );
    assert!(uring.contains(remedy), "{role}: {text}");
    assert!(text.contains("works"), "{role}: {text}");
}

#[test]
fn eperm_filter_falls_back_to_pread() {
    check_fallback("EPERM", "Seccomp: 2) returns EPERM", "seccomp profile");
}

#[test]
fn enosys_filter_falls_back_to_pread() {
    check_fallback("ENOSYS", "Seccomp: 2) returns ENOSYS", "seccomp profile");
}

#[test]
fn trap_filter_kills_only_the_probe_child() {
    check_fallback("TRAP", "kills io_uring with signal 31", "seccomp profile");
    check_fallback(
        "TRAP enter",
        "kills io_uring with signal 31",
        "seccomp profile",
    );
}

#[test]
fn a_filter_that_follows_the_first_probe_is_detected() {
    if super::ring_plan().is_some() {
        check_fallback("TRAP after a probe", "kills io_uring", "seccomp profile");
    }
}

fn commit(offset: u64) -> Op {
    let mut memory = PageBuf::new(4096);
    memory.as_mut_slice().fill(7);
    let (file, route) = (FileId(1), CommitRoute::Ring);
    Op::Commit {
        file,
        offset,
        memory,
        route,
    }
}

fn fail_with(calls: &[libc::c_long], errno: i32) {
    filter(calls, libc::SECCOMP_RET_ERRNO | errno.cast_unsigned());
}

#[test]
fn a_commit_is_synced_where_rwf_dsync_is_refused() {
    assert!(child("no pwritev2").contains("works"));
}

fn commit_without_pwritev2() {
    let plan = DiskPlan::decide(DiskChoice::Pread, 1).expect("always available");
    let open = || {
        let mut fixture = Fixture::new(&plan, "child");
        fixture.file(1, &[0; 4096], true);
        fixture
    };
    let verdict = |fixture: &Fixture| {
        let facts = host_report(Some(fixture.dir.path()), 1, None).facts;
        let fact = facts.iter().find(|it| it.name == "synced write");
        fact.expect("a fact").verdict
    };
    // The newest filter decides the errno. That of a failing disk must not lead to another attempt.
    fail_with(&[libc::SYS_pwritev2], libc::EIO);
    assert!(open().one(commit(0)).result.is_err());
    assert_eq!(verdict(&open()), Verdict::Fail);
    for errno in [libc::EOPNOTSUPP, libc::ENOSYS, libc::EPERM] {
        fail_with(&[libc::SYS_pwritev2, libc::SYS_preadv2], errno);
        let mut fixture = open();
        assert_eq!(fixture.one(commit(0)).result.expect("a commit"), 4096);
        let memory = fixture.one(read(1, 0, 4096, true)).memory;
        assert!(memory.expect("the memory").as_slice() == [7; 4096]);
        assert_eq!(verdict(&fixture), Verdict::Warn);
    }
    fail_with(&[libc::SYS_fdatasync], libc::EIO);
    let error = open().one(commit(0)).result.expect_err("it syncs");
    assert_eq!(error.raw_os_error(), Some(libc::EIO));
    println!("works");
}

#[test]
fn every_operation_ends_when_a_ring_in_use_is_forbidden() {
    if super::ring_plan().is_some() {
        assert!(child("late").contains("works"));
        assert!(child("late EAGAIN").contains("works"));
    }
}

fn forbid_a_ring_in_use(errno: i32) {
    const READS: u64 = 400;
    const TAKEN_COMMIT: u64 = READS;
    const QUEUED_COMMIT: u64 = READS + 1;
    let mut fixture = Fixture::new(&super::ring_plan().expect("a ring"), "child");
    let bytes = pattern(2 << 20);
    fixture.file(1, &bytes, true);
    // The kernel takes the first reads, the next fill the submission queue, and the last ones wait.
    for page in 0..READS {
        fixture.submit(page, read(1, page * 4096, 4096, true));
        if page == 50 {
            fixture.submit(TAKEN_COMMIT, commit(TAKEN_COMMIT * 4096));
            fixture.disk.enter();
            fail_with(ALL, errno);
            fixture.submit(QUEUED_COMMIT, commit(QUEUED_COMMIT * 4096));
        }
    }
    let enters = fixture.disk.stats().enters_total;
    for done in fixture.finish(READS as usize + 2) {
        let memory = done.memory.expect("the memory");
        let page = done.user as usize * 4096..(done.user as usize + 1) * 4096;
        match (done.user, done.result) {
            (..READS, Ok(4096)) => assert!(memory.as_slice() == &bytes[page]),
            (_, Ok(4096)) => {
                let stored = std::fs::read(fixture.dir.path().join("1")).expect("the file");
                assert!(stored[page] == [7; 4096]);
            }
            (TAKEN_COMMIT, Err(error)) => {
                assert!(error.to_string().contains("forbidden"));
                assert!(fixture.disk.has_abandoned_write());
            }
            other => panic!("{other:?}"),
        }
    }
    fixture.one(commit(0)).result.expect("a commit");
    let disk = &mut fixture.disk;
    assert!(!disk.work_pending() && !disk.commit_in_flight());
    assert!(disk.stats().enters_total >= enters);
    assert_eq!(disk.report().backend, Backend::Pread);
    println!("works");
}

#[test]
fn priorities_are_set_only_where_no_filter_kills_for_it() {
    if super::ring_plan().is_some() {
        assert!(child("priorities").contains("works"));
    }
}

fn set_priorities_under_filters() {
    // SAFETY: the call takes only integers.
    let own = || unsafe { libc::syscall(libc::SYS_ioprio_get, 1, 0) };
    let is_lowered = |policy: ThreadPolicy| {
        let policy = policy.with_priority(Priority::Background);
        policy.run("lowered", own).expect("a thread") != own()
    };
    assert!(is_lowered(thread_policy(DiskChoice::Auto)));
    fail_with(&[libc::SYS_ptrace], libc::EPERM);
    let tested = thread_policy(DiskChoice::Auto);
    assert!(is_lowered(tested));
    assert!(!is_lowered(thread_policy(DiskChoice::Pread)));
    for call in [
        libc::SYS_ioprio_set,
        libc::SYS_sched_setattr,
        libc::SYS_sched_getattr,
    ] {
        filter(&[call], libc::SECCOMP_RET_KILL_PROCESS);
        for policy in [
            tested,
            ThreadPolicy::default(),
            thread_policy(DiskChoice::Auto),
        ] {
            assert!(!is_lowered(policy));
        }
    }
    println!("works");
}

#[test]
fn filter_on_register_alone_is_detected() {
    check_fallback(
        "EPERM register",
        "Seccomp: 2) returns EPERM",
        "seccomp profile",
    );
}

#[test]
fn unrelated_filter_keeps_io_uring() {
    if super::ring_plan().is_none() {
        return;
    }
    let text = child("harmless");
    assert!(
        text.contains("report: io_uring") && text.contains("uring: available"),
        "{text}"
    );
    assert!(text.contains("works"), "{text}");
}

#[test]
fn memlock_failure_reports_the_limit() {
    if !rings_count_as_locked() {
        return;
    }
    check_fallback(
        "memlock",
        "ENOMEM: no locked memory left for a ring (limit 16 KiB)",
        "ulimit -l",
    );
}

/// Case URING-MEMLOCK: 1, 8 and 64 shards under 64 KiB, all on a ring or all on pread; 50 rounds.
#[test]
fn uring_memlock_all_shards_run_on_the_same_driver() {
    if !rings_count_as_locked() {
        return;
    }
    let text = child("memlock-many");
    assert!(text.contains("64 shards: Pread"), "{text}");
    assert!(text.contains("unavailable for 64 shards: ENOMEM"), "{text}");
    assert!(text.contains("50 rounds"), "{text}");
}

fn memlock_many() {
    for shards in [1, 8, 64] {
        let plan = DiskPlan::decide(DiskChoice::Auto, shards).expect("auto never fails");
        println!("{shards} shards: {:?}: {}", plan.backend(), plan.report());
        let fixtures: Vec<Fixture> = (0..shards).map(|_| Fixture::new(&plan, "child")).collect();
        assert!(
            fixtures
                .iter()
                .all(|fixture| fixture.disk.report().backend == plan.backend())
        );
    }
    for _ in 0..50 {
        let plan = DiskPlan::decide(DiskChoice::Auto, 1).expect("auto never fails");
        let mut fixture = Fixture::new(&plan, "child");
        fixture.file(1, &pattern(4096), true);
        fixture.one(read(1, 0, 4096, true)).result.expect("a read");
    }
    println!("50 rounds");
}

#[test]
fn disabling_sysctl_is_reported() {
    let proc = tempfile::tempdir().expect("a directory");
    let kernel = proc.path().join("sys/kernel");
    std::fs::create_dir_all(&kernel).expect("folders");
    std::fs::write(kernel.join("io_uring_disabled"), "2\n").expect("a file");
    let report =
        crate::disk::plan::probed_report(DiskChoice::Auto, proc.path()).expect("a fallback");
    assert_eq!(report.backend, Backend::Pread);
    assert_eq!(report.why.as_deref(), Some("kernel.io_uring_disabled is 2"));
    assert_eq!(
        report.remedy.as_deref(),
        Some("sysctl kernel.io_uring_disabled=0")
    );
    let error =
        crate::disk::plan::probed_report(DiskChoice::Uring, proc.path()).expect_err("no start");
    assert_eq!(
        error.to_string(),
        "io_uring is required but unavailable: kernel.io_uring_disabled is 2; \
         sysctl kernel.io_uring_disabled=0, or choose the driver auto (PELTON_DISK=auto)"
    );
}

#[test]
fn explicit_pread_choice_is_reported() {
    let plan = DiskPlan::decide(DiskChoice::Pread, 1).expect("always available");
    assert_eq!(
        plan.report().to_string(),
        "pread pool: selected explicitly; choose auto (PELTON_DISK=auto) for io_uring"
    );
    assert_eq!(DiskChoice::parse(" URING "), Ok(DiskChoice::Uring));
    assert!(DiskChoice::parse("mmap").is_err());
}

const ALL: &[libc::c_long] = &[
    libc::SYS_io_uring_setup,
    libc::SYS_io_uring_enter,
    libc::SYS_io_uring_register,
];

#[test]
fn a_host_with_more_cpus_than_fit_the_mask_of_libc_has_some() {
    child("2,048 CPUs");
}

/// Refuses masks of under 256 bytes, as a kernel with 2,048 possible CPUs does.
fn find_cpus_among_many() {
    let (load, jump) = (
        libc::BPF_LD | libc::BPF_W | libc::BPF_ABS,
        libc::BPF_JMP | libc::BPF_K,
    );
    let size_at = std::mem::offset_of!(libc::seccomp_data, args) as u32 + 8;
    let before = crate::cpus_allowed();
    install(vec![
        step(load, 0, 0, 0),
        step(
            jump | libc::BPF_JEQ,
            0,
            3,
            libc::SYS_sched_getaffinity as u32,
        ),
        step(load, 0, 0, size_at),
        step(jump | libc::BPF_JGE, 1, 0, 256),
        step(
            libc::BPF_RET | libc::BPF_K,
            0,
            0,
            libc::SECCOMP_RET_ERRNO | libc::EINVAL as u32,
        ),
    ]);
    assert!(!before.is_empty() && crate::cpus_allowed() == before);
    crate::pin(before.iter().next().expect("a CPU")).expect("it is allowed");
    assert_eq!(crate::CpuSet::of_this_thread().expect("a mask").len(), 1);
}

fn step(code: u32, jt: u8, jf: u8, k: u32) -> libc::sock_filter {
    let code = u16::try_from(code).expect("an opcode");
    libc::sock_filter { code, jt, jf, k }
}

/// Installs a filter on all threads that applies `action` to `calls` and allows the rest.
fn filter(calls: &[libc::c_long], action: u32) {
    let mut program = vec![step(libc::BPF_LD | libc::BPF_W | libc::BPF_ABS, 0, 0, 0)];
    for call in calls {
        let number = u32::try_from(*call).expect("a number");
        program.push(step(
            libc::BPF_JMP | libc::BPF_JEQ | libc::BPF_K,
            0,
            1,
            number,
        ));
        program.push(step(libc::BPF_RET | libc::BPF_K, 0, 0, action));
    }
    install(program);
}

/// Installs a filter on all threads, which allows the calls that `program` does not decide.
fn install(mut program: Vec<libc::sock_filter>) {
    program.push(step(
        libc::BPF_RET | libc::BPF_K,
        0,
        0,
        libc::SECCOMP_RET_ALLOW,
    ));
    let len = u16::try_from(program.len()).expect("a short program");
    let program = libc::sock_fprog {
        len,
        filter: program.as_mut_ptr(),
    };
    // SAFETY: prctl takes integers here.
    check(unsafe { libc::prctl(libc::PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0) }).expect("allowed");
    let (set, flags) = (
        libc::SECCOMP_SET_MODE_FILTER,
        libc::SECCOMP_FILTER_FLAG_TSYNC,
    );
    // SAFETY: the program and its steps outlive the call.
    let code = unsafe { libc::syscall(libc::SYS_seccomp, set, flags, &raw const program) };
    assert_eq!(code, 0, "no filter: {}", std::io::Error::last_os_error());
}

fn limit_memlock(bytes: u64) {
    let limit = libc::rlimit {
        rlim_cur: bytes,
        rlim_max: bytes,
    };
    // SAFETY: the pointer covers one rlimit that outlives the call.
    check(unsafe { libc::setrlimit(libc::RLIMIT_MEMLOCK, &raw const limit) }).expect("allowed");
}

fn become_nobody() {
    // SAFETY: setuid takes an integer.
    check(unsafe { libc::setuid(65_534) }).expect("root may");
}

/// Returns whether rings count towards RLIMIT_MEMLOCK. On Linux 7.3 they do not.
fn rings_count_as_locked() -> bool {
    if !root_with_ring() {
        return false;
    }
    let counted = child("uncounted").contains("rings count");
    if !counted {
        super::skip(
            "io_uring memlock accounting",
            "this kernel does not charge rings to RLIMIT_MEMLOCK",
        );
    }
    counted
}

fn root_with_ring() -> bool {
    // SAFETY: geteuid takes no arguments and accesses no user memory.
    let root = unsafe { libc::geteuid() } == 0;
    if !root {
        super::skip("root", "the child process calls setuid");
    }
    root && super::ring_plan().is_some()
}
