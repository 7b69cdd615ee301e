//! Each command and its answer.

use crate::harness::JobQueue;

fn ask(queue: &mut JobQueue, command: &str) -> String {
    queue.send(command);
    queue.line().unwrap()
}

#[test]
fn a_scheduled_job_is_recognized_and_cancelled_after_a_kill() {
    let (dir, add) = (
        tempfile::tempdir().unwrap(),
        "add normal 86400000 a sleep 0",
    );
    let answer = ask(&mut JobQueue::start(dir.path()), add);
    let position = answer.strip_prefix("queued a ").unwrap();

    let mut queue = JobQueue::start(dir.path());
    assert_eq!(ask(&mut queue, add), format!("duplicate a {position}"));
    for result in ["Cancelled", "NotFound"] {
        assert_eq!(
            ask(&mut queue, &format!("cancel normal {position}")),
            format!("cancel {position} {result}")
        );
    }
    queue.end_input();
    assert_eq!(queue.line(), None);
    assert!(queue.wait().success());
}

#[test]
fn bad_commands_are_refused_and_a_failing_job_becomes_a_dead_letter() {
    let dir = tempfile::tempdir().unwrap();
    let mut queue = JobQueue::start(dir.path());
    for (command, cause) in [
        ("", "use `add"),
        ("add other 0 a hang", "QUEUE must"),
        ("add urgent soon a hang", "DELAY_MS must"),
        ("add urgent 0  hang", "the id has 0 bytes"),
        ("cancel urgent 7", "POSITION must"),
    ] {
        let answer = ask(&mut queue, command);
        assert!(
            answer.starts_with("error ") && answer.contains(cause),
            "{answer}"
        );
    }
    queue.send("add urgent 0 a fail");
    queue.end_input();
    let lines = std::iter::from_fn(|| queue.line()).filter(|it| !it.starts_with("queued a "));
    assert_eq!(Vec::from_iter(lines), ["dead a"]);
    assert!(queue.wait().success());
}
