//! `warn_after`.

use pelton::diagnostics::Warning;

use super::*;

#[test]
fn each_slow_attempt_is_named_and_counted_once() {
    let mut sent = Vec::new();
    let mut lines = logged(|| {
        let mut f = Fixture::new(Memory);
        let urgent = f.driver.run_until(f.engine.topic("u").begin()).unwrap();
        let workers = urgent.workers("s").then(&f.topic).warn_after(SECOND / 10);
        let workers = workers.backoff(20 * SECOND, 20 * SECOND).begin();
        let workers = f.driver.run_until(workers).unwrap();
        sent = f.send("qsrq");
        let running = workers.run_async(f.world.sleep(60 * SECOND), async |job| {
            let time = match (letter(&job), job.attempt()) {
                ('q', _) => SECOND / 20,
                ('s', _) => SECOND / 5,
                (_, 1) => return Err("not yet".into()),
                _ => 5 * SECOND,
            };
            f.world.sleep(time).await;
            OK
        });
        assert_eq!(counts(&f.driver.run_until(running).unwrap()), (4, 1, 0));
        assert_eq!(f.warnings(Warning::JobSlow), 2);
    });
    lines.retain(|it| it.contains("job_slow"));
    let job = |it: usize| {
        format!(
            r#"attempt {it} at job {} of the workers "s" of "t""#,
            sent[it]
        )
    };
    assert_logged(
        &lines,
        &[
            &[&job(1), "has ended after 20"],
            &[&job(2), "is still running"],
        ],
    );
}

#[test]
fn a_thread_is_reported_while_it_hangs() {
    let engine = Arc::new(memory());
    let topic = engine.topic("t").open().unwrap();
    let refused = topic.workers("s").warn_after(Duration::ZERO).open();
    assert!(
        refused
            .unwrap_err()
            .to_string()
            .contains("warn_after is zero")
    );

    let workers = topic.workers("s").warn_after(SECOND / 100).open().unwrap();
    send(&topic, "h");
    topic.terminate().unwrap();
    let count = move || (engine.metrics().unwrap().merged().counters).warnings(Warning::JobSlow);
    let so_far = count.clone();
    let report = workers.run(Stop::new(), move |_| {
        until("the job is reported", || so_far() > 0);
        OK
    });
    assert_eq!((counts(&report.unwrap()), count()), ((1, 0, 0), 1));
}
