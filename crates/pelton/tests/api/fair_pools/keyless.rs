//! Jobs without a key, in a pool that limits only the others.

use pelton::Durability::{Memory, Synced};
use pelton::Message;

use super::Scene;

fn flooded(durability: pelton::Durability) -> Scene {
    let mut scene = Scene::new(durability, 4);
    for _ in 0..20 {
        let receipts = (0..200).map(|_| scene.f.producer.try_send("-").unwrap());
        let last = receipts.reduce(|_, it| it).unwrap();
        scene.f.driver.run_until(last).unwrap();
    }
    scene
}

#[test]
fn a_flood_of_them_holds_up_a_key_no_longer_than_that_of_another_key() {
    for durability in [Memory, Synced] {
        let mut scene = flooded(durability);
        // After a window of them with no other job, they have all of it.
        for run_before in [0, 10, 1_500, 0] {
            scene.run(run_before);
            scene.store(Message::new("a").key("a"));
            scene.f.run_briefly();
            let started = scene.run(6);
            assert!(started.contains('a'), "after {run_before}: {started}");
        }
    }
}

#[test]
fn any_number_of_them_run_at_once_and_alone_they_get_the_whole_window() {
    let mut scene = flooded(Memory);
    let running = Vec::from_iter((0..1_100).map(|_| scene.next()));
    scene.f.run_briefly();
    let on_offer = std::iter::from_fn(|| scene.pool.try_recv().unwrap()).count();
    assert!(on_offer >= 500, "{on_offer} beside {}", running.len());
}
