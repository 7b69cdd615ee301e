//! Tests of jobs that overlap, on an engine in memory.

use pelton_shard::broker::InitialPosition;
use pelton_shard::{EngineOptions, block_on};
use serde_json::json;

use super::policies::fields::DEAD_LETTER_POLICY;
use super::policies::inactivity::INACTIVE_TOPIC_POLICY;
use super::*;

fn start() -> (Runtime, Catalog) {
    let runtime = pelton_shard::open(EngineOptions::default()).unwrap();
    let options = CatalogOptions {
        durability: Durability::Memory,
        require_namespaces: false,
        registry: Arc::new(Registry::new(1)),
        member: None,
    };
    let (catalog, _) = Catalog::start(&runtime, options, None).unwrap();
    (runtime, catalog)
}

/// Runs `test` as a job.
fn with_worker(test: fn(&mut Worker) -> Result<(), Refusal>) {
    let (_runtime, catalog) = start();
    block_on(catalog.call(Reach::Nothing, test))
        .unwrap()
        .unwrap();
}

/// Queues a job of another tenant, which runs `probe` at each pause until that returns true.
fn at_each_pause(worker: &mut Worker, probe: impl Fn(&mut Worker) -> bool + Send + 'static) {
    let job = move |worker: &mut Worker| {
        while !probe(worker) {
            worker.pause(Reach::of("other"));
        }
    };
    worker.queue.push_front((Reach::of("other"), Box::new(job)));
}

fn path(name: &str) -> TopicPath {
    TopicPath::parse(name).unwrap()
}

#[test]
fn no_job_waits_for_a_longer_one_of_another_namespace() {
    let (_runtime, catalog) = start();
    let begin = |namespace| {
        let (end, ended) = crossbeam_channel::bounded(1);
        let done = catalog.call(Reach::of(namespace), move |worker| {
            while ended.try_recv().is_err() {
                worker.pause(Reach::of(namespace));
            }
            Ok(())
        });
        (end, done)
    };
    let jobs = ["a/x", "a/y", "b/x"].map(begin);
    block_on(catalog.reload()).unwrap().unwrap();
    block_on(catalog.set_unacked_limit(None)).unwrap().unwrap();
    let field = PolicyField::find(DEAD_LETTER_POLICY).unwrap();
    block_on(catalog.set_policy("c/x".into(), field, None))
        .unwrap()
        .unwrap();
    for (end, done) in jobs {
        end.send(()).unwrap();
        block_on(done).unwrap().unwrap();
    }
}

#[test]
fn a_topic_that_is_getting_partitions_takes_no_dead_letters() {
    with_worker(|worker| {
        let (verdict, verdicts) = crossbeam_channel::bounded(1);
        at_each_pause(worker, move |it| {
            let checked = it.check_dead_letter("other/x", &json!({ "topic": "a/x/t" }));
            verdict.send(checked).is_ok()
        });
        worker.operate(&path("a/x/t"), Operation::CreatePartitioned(40))?;
        let refusal = verdicts.try_recv().unwrap().unwrap_err();
        assert!(refusal.text.contains("is getting partitions"));
        Ok(())
    });
}

#[test]
fn expiry_keeps_a_topic_that_the_library_uses_during_any_pause() {
    const PARTITIONS: u32 = BATCH_TOPICS as u32 + 2;

    // The first check pauses at each partition. Later pauses would follow the last check.
    for pauses in [PARTITIONS - 1, PARTITIONS, PARTITIONS + 1, PARTITIONS + 3] {
        let (_runtime, catalog) = start();
        let test = move |worker: &mut Worker| {
            let (topic, member) = (path("a/x/t"), [path("a/x/t-partition-1")]);
            worker.operate(&topic, Operation::CreatePartitioned(PARTITIONS))?;
            let field = PolicyField::find(INACTIVE_TOPIC_POLICY).unwrap();
            let policy = json!({ "maxInactiveDurationSeconds": 0, "deleteWhileInactive": true });
            worker
                .policies
                .set(&worker.store, "a/x", field, Some(policy))?;
            // One sweep starts the timers, and the next lists the topic.
            (0..3).for_each(|_| worker.expire_next());
            let (used, was_used) = crossbeam_channel::bounded(1);
            let seen = std::cell::Cell::new(0);
            at_each_pause(worker, move |it| {
                seen.replace(seen.get() + 1) + 1 == pauses && {
                    it.shards
                        .subscribe(&member, "s", InitialPosition::Latest)
                        .unwrap();
                    used.send(it.shards.exists(&member[0]).unwrap()).is_ok()
                }
            });
            worker.expire_next();
            worker.finish_jobs();
            Ok((
                was_used.recv().unwrap(),
                worker.partitions.count(&topic.name) > 0,
            ))
        };
        let (was_used, is_kept) = block_on(catalog.call(Reach::Nothing, test))
            .unwrap()
            .unwrap();
        assert_eq!(
            (was_used, is_kept),
            (pauses <= PARTITIONS, was_used),
            "{pauses}"
        );
    }
}

#[test]
fn a_change_after_the_last_check_saves_every_partition() {
    with_worker(|worker| {
        let (topic, shards) = (path("a/x/t"), worker.shards.clone());
        worker.operate(&topic, Operation::CreatePartitioned(3))?;
        let members = topic.or_partitions(3);
        let found = shards.find(&members)?;
        shards.subscribe(&members[2..], "s", InitialPosition::Latest)?;
        assert!(!shards.delete_unchanged(&found)?);
        let found = shards.find(&members)?;
        assert_eq!(found.len(), 3);
        assert!(shards.delete_unchanged(&found)?);
        assert!(shards.find(&members)?.is_empty());
        Ok(())
    });
}

#[test]
fn a_namespace_is_deleted_without_a_pause() {
    with_worker(|worker| {
        worker.operate(&path("b/x/t"), Operation::CreatePartitioned(200))?;
        let field = PolicyField::find("messageTTL").unwrap();
        for scope in ["a/x", "persistent://a/x/t", "persistent://a/x/u"] {
            worker
                .policies
                .set(&worker.store, scope, field, Some(json!(5)))?;
        }
        at_each_pause(worker, |it| {
            assert_eq!(it.policies.scopes().count(), 0);
            true
        });
        worker.delete_namespace("a/x", Vec::new())?;
        worker.finish_jobs();
        Ok(())
    });
}

#[test]
fn a_listing_has_every_spelling_in_its_scope_and_nothing_else() {
    with_worker(|worker| {
        let prefixes = [
            "A",
            "a0",
            "z",
            "public/default/p",
            "persistent://public/default/f",
            "public/x/t",
            "a/x/s",
            "persistent://a/x/f",
            "non-persistent://a/x/n",
            "a/xy/t",
            "ab/x/t",
        ];
        let inherited = pelton_shard::partition::Inherited::default();
        // More than a page of each.
        for name in prefixes
            .iter()
            .flat_map(|it| (0..150).map(move |index| format!("{it}{index}")))
        {
            let create = inherited.create_request(&name, Durability::NonPersistent, false);
            worker.shards.run([(&path(&name), create)])?;
        }
        for (scope, prefixes) in [
            ("public/default", 5),
            ("public", 6),
            ("a/x", 3),
            ("a", 4),
            ("c", 0),
        ] {
            assert_eq!(worker.topics_in(scope)?.len(), 150 * prefixes, "{scope}");
        }
        Ok(())
    });
}

#[test]
fn a_job_can_wait_for_one_that_pauses() {
    with_worker(|worker| {
        let (to, from) = pelton_shard::reply();
        let job = |it: &mut Worker| {
            (0..3).for_each(|_| it.pause(Reach::Nothing));
            to.send(7);
        };
        worker.queue.push_front((Reach::Nothing, Box::new(job)));
        assert_eq!(worker.pause_until(&Reach::of("a/x"), from), Ok(7));
        Ok(())
    });
}
