//! With `by_key`, the jobs without a key share one key.

use std::cell::RefCell;
use std::future::pending;
use std::time::Duration;

use pelton::Durability::{Memory, Synced};
use pelton::Message;
use pelton::workers::JobError;

use crate::fixture::Fixture;

#[test]
fn jobs_without_a_key_keep_their_order_across_a_retry_and_hold_up_no_key() {
    for durability in [Memory, Synced] {
        let mut f = Fixture::new(durability);
        let workers = f.topic.workers("s").concurrency(4).by_key().begin();
        let workers = f.driver.run_until(workers).unwrap();
        let keyless = ["0", "1", "2", "3"].map(Message::from);
        for message in keyless.into_iter().chain([Message::from("k").key(b"k")]) {
            let receipt = f.producer.send_message(message).unwrap();
            f.driver.run_until(receipt).unwrap();
        }
        f.driver.run_until(f.topic.begin_terminate()).unwrap();
        let (done, world) = (RefCell::new(String::new()), &f.world);
        let run = workers.run_async(pending::<()>(), async |job| {
            if job.payload() == b"0" && job.attempt() == 1 {
                return Err(JobError::from("it fails"));
            }
            // If they ran at once, the later ones would finish first.
            let ms = 10 * u64::from(b'k' - job.payload()[0]);
            world.sleep(Duration::from_millis(ms)).await;
            done.borrow_mut().push(job.payload()[0].into());
            Ok(())
        });
        f.driver.run_until(run).unwrap();
        assert_eq!(done.into_inner(), "k0123");
    }
}
