//! Kills the program again and again, while one job aborts it and another hangs.
//!
//! `PELTON_JOBS_KILLS=200` runs the full size, which has 10,000 jobs.

use std::collections::{BTreeMap, BTreeSet};
use std::os::unix::process::ExitStatusExt as _;

use crate::harness::JobQueue;

const KILLS: usize = 20;
const JOBS_PER_KILL: usize = 50;
const ABORTS: usize = 123;
const HANGS: usize = 256;

const SIGABRT: i32 = 6;
const SIGKILL: i32 = 9;

/// What all runs of the program have reported.
#[derive(Default)]
struct Client {
    positions: BTreeMap<usize, String>,
    done: BTreeSet<usize>,
    dead: BTreeSet<usize>,
}

impl Client {
    /// Sends the jobs before `end` that have no answer, and repeats a few that have one.
    fn send_jobs(&self, queue: &mut JobQueue, end: usize) {
        for id in self.positions.len().saturating_sub(3)..end {
            let priority = if id % 4 == 0 { "urgent" } else { "normal" };
            let task = match id {
                ABORTS => "abort".to_owned(),
                HANGS => "hang".to_owned(),
                _ => format!("sleep {}", id % 3),
            };
            queue.send(&format!("add {priority} 0 {id} {task}"));
        }
    }

    /// Reads the output until it ends or `jobs` are done.
    fn read(&mut self, queue: &JobQueue, jobs: usize) {
        while self.done.len() < jobs
            && let Some(line) = queue.line()
        {
            match Vec::from_iter(line.split(' '))[..] {
                ["done", id] => _ = self.done.insert(id.parse().unwrap()),
                ["dead", id] => _ = self.dead.insert(id.parse().unwrap()),
                [outcome @ ("queued" | "duplicate"), id, position] => {
                    if let Some(first) = self.positions.insert(id.parse().unwrap(), position.into())
                    {
                        assert_eq!((outcome, position), ("duplicate", &*first), "job {id}");
                    }
                }
                _ => panic!("{line}"),
            }
        }
    }
}

#[test]
fn only_the_job_that_aborts_and_the_one_that_hangs_become_dead_letters() {
    let kills_max = std::env::var("PELTON_JOBS_KILLS").map_or(KILLS, |it| it.parse().unwrap());
    let (dir, jobs) = (tempfile::tempdir().unwrap(), kills_max * JOBS_PER_KILL);
    let (mut client, mut rng) = (Client::default(), fastrand::Rng::with_seed(1));
    let (mut kills, mut aborts) = (0, 0);
    loop {
        let mut queue = JobQueue::start(dir.path());
        let end = jobs.min((kills + 1) * JOBS_PER_KILL);
        client.send_jobs(&mut queue, end);
        if kills < kills_max {
            // Kills that let no job finish would rightly make dead letters. So each waits for progress, and not
            // for a time, which a busy machine could spend on the start.
            client.read(&queue, end - rng.usize(2..JOBS_PER_KILL / 2));
            queue.kill();
        } else {
            queue.end_input();
        }
        client.read(&queue, usize::MAX);
        let status = queue.wait();
        match status.signal() {
            Some(SIGKILL) => kills += 1,
            Some(SIGABRT) => aborts += 1,
            _ if status.success() => break,
            _ => panic!("{status}"),
        }
        // It takes two crashes to become a suspect and three attempts, and a stall can add three more.
        assert!(aborts <= 8, "the job that aborts is not found");
    }
    println!("{jobs} jobs, {kills} kills, {aborts} aborts");
    assert_eq!((kills, client.positions.len()), (kills_max, jobs));
    assert_eq!(Vec::from_iter(client.dead), [ABORTS, HANGS]);
    let undone = (0..jobs).filter(|it| !client.done.contains(it));
    assert_eq!(Vec::from_iter(undone), [ABORTS, HANGS]);
}
