//! The engine's threads leave the signals to the program, and do not inherit its pinning.
//!
//! Each case runs in a forked child, where it is the main thread and finds only the threads that it
//! starts. They need a process of their own, because another test's thread could hold a lock during
//! the fork.

use std::process::{self, Command};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use std::{env, fs, thread};

use pelton::workers::Stop;
use pelton::{Builder, Engine};
use pelton_sys::fork::run_in_child;
use pelton_sys::{CpuSet, cpus_allowed, start_threads};
use tempfile::TempDir;

use crate::{in_own_process, only_this_test, skip};

const SIGSEGV: u32 = 11;
const SIGTERM: u32 = 15;
const SIGPROF: u32 = 27;
/// SIGHUP, SIGINT, SIGUSR1, SIGALRM, SIGTERM, SIGCHLD and a real-time signal.
const ASYNCHRONOUS: [u32; 7] = [1, 2, 10, 14, SIGTERM, 17, 40];
/// Holds a CPU if the test has been started again under `taskset`.
const CONFINED: &str = "PELTON_TEST_CONFINED";

#[test]
fn threads() {
    in_own_process(|| {
        let run =
            |case: &dyn Fn()| assert!(run_in_child(case)(), "run with --nocapture to see why");
        if let Ok(cpu) = env::var(CONFINED) {
            return run(&|| assert_threads_run_on(&open_with_all_threads(), &cpu));
        }
        run(&a_signal_that_the_program_blocks_stays_pending);
        // Not `cpus_allowed`, whose first call must come after the pinning.
        if CpuSet::of_this_thread().unwrap().len() < 2 {
            return skip::skip("two CPUs", "pinning changes nothing on one");
        }
        run(&a_main_thread_that_the_program_has_pinned_confines_no_engine);
        run(&a_thread_that_an_engine_has_pinned_confines_no_other);
        run(&helper_cpus_confine_every_thread_but_the_shards);
        run(&taskset_on_a_running_process_confines_new_threads);
        run(&taskset_on_a_running_process_confines_spare_threads);
        let mut confined = Command::new("taskset");
        let cpu = last_cpu().to_string();
        confined
            .args(["-c", &cpu])
            .arg(env::current_exe().unwrap())
            .args(only_this_test());
        let output = confined.env(CONFINED, cpu).output().unwrap();
        assert!(output.status.success(), "{output:?}");
    });
}

/// Opens an engine that has shards, disk threads, a balancer, a trace writer, a control socket and the
/// log's thread.
fn open_with_all_threads() -> (Engine, TempDir) {
    open_configured(|builder| builder)
}

fn open_configured(configure: impl FnOnce(Builder) -> Builder) -> (Engine, TempDir) {
    let dir = tempfile::tempdir().unwrap();
    let builder = Engine::builder(dir.path().join("data"))
        .shards(2)
        .control(true);
    let builder = builder.trace_stalls(dir.path().join("traces"), Duration::from_secs(3_600));
    let engine = configure(builder).open().unwrap();
    engine.topic("t").open().unwrap();
    engine.balance().pin("t").unwrap();
    (engine, dir)
}

/// Returns a field of `/proc/self/task/*/status` for each thread but the main one.
fn status_of_threads(field: &str) -> Vec<String> {
    let tasks = fs::read_dir("/proc/self/task").unwrap().flatten();
    let others = tasks.filter(|it| it.file_name() != *process::id().to_string());
    let statuses = others.flat_map(|it| fs::read_to_string(it.path().join("status")));
    // The kernel's own workers for io_uring are not started by the engine.
    let own = statuses.filter(|it| !it.starts_with("Name:\tiou-"));
    own.map(|status| field_of(&status, field)).collect()
}

fn field_of(status: &str, field: &str) -> String {
    let value = status.lines().find_map(|line| line.strip_prefix(field));
    value.unwrap().trim().to_owned()
}

fn own_status(field: &str) -> String {
    field_of(&fs::read_to_string("/proc/self/status").unwrap(), field)
}

fn has_signal(mask: &str, signal: u32) -> bool {
    u64::from_str_radix(mask, 16).unwrap() >> (signal - 1) & 1 == 1
}

/// Waits until `holds` is true of a field of every thread, since some may still be starting.
fn wait_for_threads(field: &str, holds: impl Fn(&str) -> bool) {
    for _ in 0..6_000 {
        let values = status_of_threads(field);
        assert!(!values.is_empty());
        if values.iter().all(|it| holds(it)) {
            return;
        }
        thread::park_timeout(Duration::from_millis(10));
    }
    panic!("{field} {:?}", status_of_threads(field));
}

fn assert_threads_run_on<T>(_open: &T, cpus: &str) {
    wait_for_threads("Cpus_allowed_list:", |list| list == cpus);
    assert_eq!(cpus_allowed().to_string(), cpus);
}

fn last_cpu() -> usize {
    CpuSet::of_this_thread().unwrap().iter().last().unwrap()
}

fn a_signal_that_the_program_blocks_stays_pending() {
    let before = own_status("SigBlk:");
    let open = open_with_all_threads();
    assert_eq!(own_status("SigBlk:"), before);
    for mask in status_of_threads("SigBlk:") {
        assert!(
            ASYNCHRONOUS.iter().all(|&it| has_signal(&mask, it)),
            "{mask}"
        );
    }
    // The C library blocks every signal while it sets a thread up.
    wait_for_threads("SigBlk:", |it| {
        !has_signal(it, SIGSEGV) && !has_signal(it, SIGPROF)
    });
    // This blocks the signals of the main thread, as a program does for `sigwait`.
    start_threads(|_| {
        let kill = format!("kill -TERM {}", process::id());
        assert!(
            Command::new("sh")
                .args(["-c", &kill])
                .status()
                .unwrap()
                .success()
        );
        assert!(has_signal(&own_status("ShdPnd:"), SIGTERM));
        drop(open);
        process::exit(0)
    })
}

fn a_main_thread_that_the_program_has_pinned_confines_no_engine() {
    let all = CpuSet::of_this_thread().unwrap();
    let mut one = CpuSet::empty();
    one.add(last_cpu()).unwrap();
    one.apply().unwrap();
    assert_threads_run_on(&open_with_all_threads(), &all.to_string());
    assert_eq!(CpuSet::of_this_thread().unwrap(), one);
}

fn a_thread_that_an_engine_has_pinned_confines_no_other() {
    let all = CpuSet::of_this_thread().unwrap();
    let _pinned = Engine::in_memory().pin(true).open_driven().unwrap();
    assert_eq!(CpuSet::of_this_thread().unwrap().len(), 1);
    assert_threads_run_on(&open_with_all_threads(), &all.to_string());
}

fn taskset_on_a_running_process_confines_new_threads() {
    let (all, cpu) = (cpus_allowed().to_string(), last_cpu().to_string());
    let first = Engine::in_memory().open().unwrap();
    for cpus in [cpu, all] {
        let mut taskset = Command::new("taskset");
        taskset.args(["-a", "-c", "-p", &cpus, &process::id().to_string()]);
        assert!(taskset.output().unwrap().status.success());
        assert_threads_run_on(&(&first, Engine::in_memory().open().unwrap()), &cpus);
    }
}

fn taskset_on_a_running_process_confines_spare_threads() {
    let (engine, cpu) = (Engine::in_memory().open().unwrap(), last_cpu().to_string());
    let (topic, stop) = (engine.topic("jobs").open().unwrap(), Stop::new());
    let workers = topic
        .workers("s")
        .spare_threads(1)
        .backoff(Duration::ZERO, Duration::ZERO);
    let workers = workers.timeout(Duration::from_millis(10)).open().unwrap();
    let (started, masks) = std::sync::mpsc::channel();
    let (stopped, is_first) = (stop.clone(), Arc::new(AtomicBool::new(true)));
    let confine = [cpu.clone(), process::id().to_string()];
    let running = thread::Builder::new().spawn(move || {
        workers.run(stopped, move |job| {
            if job.payload() == b"hangs" && is_first.swap(false, Ordering::SeqCst) {
                while !job.is_stopping() {
                    thread::park_timeout(Duration::from_millis(1));
                }
            }
            started.send(CpuSet::of_this_thread().unwrap().to_string())
        })
    });
    let sender = topic.sender().open().unwrap();
    sender.store("begins the run").unwrap();
    assert_ne!(masks.recv().unwrap(), cpu);
    let mut taskset = Command::new("taskset");
    assert!(
        taskset
            .args(["-a", "-c", "-p"])
            .args(confine)
            .output()
            .unwrap()
            .status
            .success()
    );
    masks.try_iter().for_each(drop);
    sender.store("hangs").unwrap();
    assert_eq!(masks.recv().unwrap(), cpu);
    stop.stop();
    running.unwrap().join().unwrap().unwrap();
}

fn helper_cpus_confine_every_thread_but_the_shards() {
    let (all, cpu) = (cpus_allowed().to_string(), last_cpu());
    let _open = open_configured(|builder| builder.helper_cpus([cpu]));
    let mut confined = Vec::new();
    for task in fs::read_dir("/proc/self/task").unwrap().flatten() {
        let Ok(status) = fs::read_to_string(task.path().join("status")) else {
            continue;
        };
        let [name, cpus] = ["Name:", "Cpus_allowed_list:"].map(|it| field_of(&status, it));
        if name.starts_with("pelton-shard") || task.file_name() == *process::id().to_string() {
            assert_eq!(cpus, all, "{name}");
        } else {
            assert_eq!(cpus, cpu.to_string(), "{name}");
            confined.push(name);
        }
    }
    for name in [
        "commit", "io-0", "meta", "collect", "balance", "trace", "log", "control",
    ] {
        assert!(confined.contains(&format!("pelton-{name}")), "{confined:?}");
    }
}
