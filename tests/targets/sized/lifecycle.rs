//! Takes what clients can have many of through create, use, list, restart and delete.
//!
//! Requests go one at a time, so that a cost for each of the others is not shared by a batch.

use pelton::{Message, Producer};
use pelton_testkit::{Client, wait_until};
use pelton_wire::Values;
use pelton_wire::commands::{
    CloseProducer, Command, IntRange, KeySharedMeta, KeySharedMode, SubType, Subscribe,
    WatchTopicList, WatchTopicListClose,
};
use serde_json::{Value, json};

use super::run::{Run, SMALL, await_idle, send};
use super::served::Served;

const TOPICS: &str = "persistent/public/default";
const SCHEMAS: &str = "schemas/public/default/t";

/// A step for the item with an index.
type Each = fn(&mut World, u64);

pub(super) struct Subject {
    create: Each,
    employ: Each,
    /// Returns how many there are. Watchers cannot be listed.
    list: Option<fn(&World) -> usize>,
    /// Otherwise clients create it again after a restart.
    is_stored: bool,
    delete: Each,
}

impl Subject {
    pub(super) fn run(&self, run: &Run) {
        pelton_shard::raise_open_files();
        let all = |world: &mut World, step: Each| (0..run.size).for_each(|it| step(world, it));
        let expect = |world: &World, count| {
            wait_until(|| self.list.is_none_or(|list| list(world) as u64 == count));
        };
        let served = Served::start(run);
        let mut world = World::new(&served, run.size);
        served.phase(run, "create", || all(&mut world, self.create));
        served.phase(run, "use", || all(&mut world, self.employ));
        served.phase(run, "list", || expect(&world, run.size));
        served.phase(run, "disconnect", || {
            drop(world);
            // Listing those that are still closing would cost more than the closes.
            await_idle();
            if !self.is_stored {
                expect(&World::new(&served, run.size), 0);
            }
        });
        let served = run.phase("restart", || served.restart(run));
        let mut world = World::new(&served, run.size);
        if !self.is_stored {
            all(&mut world, self.create);
        }
        expect(&world, run.size);
        served.phase(run, "delete", || {
            all(&mut world, self.delete);
            expect(&world, 0);
        });
    }
}

struct World<'a> {
    served: &'a Served,
    size: u64,
    /// Like that of a real client, one connection has all producers and consumers.
    client: Client,
    others: Vec<Client>,
    /// Of topic `t`.
    producer: Producer,
}

fn length(array: &Value) -> usize {
    array.as_array().map_or(0, Vec::len)
}

impl World<'_> {
    fn new(served: &Served, size: u64) -> World<'_> {
        let topic = served.engine.topic("t").open().unwrap();
        let producer = topic.producer().open().unwrap();
        World {
            served,
            size,
            client: served.client(),
            others: Vec::new(),
            producer,
        }
    }

    fn admin(&self, method: &str, path: &str, body: &str) -> Value {
        self.served.admin(method, &format!("{TOPICS}/{path}"), body)
    }

    fn subscribe(&mut self, consumer_id: u64, command: Subscribe<'_>) {
        self.client.send(Subscribe {
            consumer_id,
            ..command
        });
        self.client.response(0).unwrap();
        self.client.flow(consumer_id, self.size as u32);
    }

    fn send_to(&self, topic: String) {
        let topic = self.served.engine.topic(topic).open().unwrap();
        send(&mut topic.producer().open().unwrap(), SMALL, 1);
    }

    fn ack_next(&mut self) {
        let (consumer, id) = self.client.expect("a message", |command| match command {
            Command::Message(it) => Some((
                it.consumer_id,
                (it.message_id.ledger_id, it.message_id.entry_id),
            )),
            _ => None,
        });
        self.client.ack(consumer, id);
    }

    /// Waits until each watcher has been told of this many topics.
    fn await_watchers(&mut self, topics: usize) {
        for _ in 0..self.size {
            let told = self.client.expect("a topic list", |command| match command {
                Command::WatchTopicListSuccess(it) => Some(it.topic.into_iter().count()),
                Command::WatchTopicUpdate(it) => Some(it.new_topics.into_iter().count()),
                _ => None,
            });
            assert_eq!(told, topics);
        }
    }
}

fn publish(client: &mut Client, producer: u64) {
    client.publish(producer, 1, SMALL);
    client.receipt(1);
}

fn joining(topic: &str, sub_type: SubType) -> Subscribe<'_> {
    Subscribe {
        topic,
        subscription: "s",
        sub_type,
        ..Subscribe::default()
    }
}

pub(super) const PRODUCERS: Subject = Subject {
    create: |it, index| it.client.produce("u", index, "").unwrap(),
    employ: |it, index| publish(&mut it.client, index),
    list: Some(|it| length(&it.admin("GET", "u/stats", "")["publishers"])),
    is_stored: false,
    delete: |it, producer_id| {
        it.client.send(CloseProducer {
            producer_id,
            ..CloseProducer::default()
        });
        it.client.response(0).unwrap();
    },
};

pub(super) const CONNECTIONS: Subject = Subject {
    create: |it, _| {
        let mut client = it.served.client();
        client.produce("u", 0, "").unwrap();
        it.others.push(client);
    },
    employ: |it, index| publish(&mut it.others[index as usize], 0),
    delete: |it, _| drop(it.others.pop()),
    ..PRODUCERS
};

pub(super) const SHARED: Subject = Subject {
    create: |it, index| it.subscribe(index, joining("t", SubType::Shared)),
    employ: |it, index| {
        let key = index.to_string();
        it.producer
            .send_message(Message::new(SMALL).key(key.as_bytes()))
            .unwrap();
        it.ack_next();
    },
    list: Some(|it| length(&it.admin("GET", "t/stats", "")["subscriptions"]["s"]["consumers"])),
    is_stored: false,
    delete: |it, index| it.client.close_consumer(index),
};

pub(super) const FAILOVER: Subject = Subject {
    create: |it, index| it.subscribe(index, joining("t", SubType::Failover)),
    ..SHARED
};

pub(super) const KEY_SHARED: Subject = Subject {
    create: |it, index| it.subscribe(index, joining("t", SubType::KeyShared)),
    ..SHARED
};

/// Each consumer has ten ranges of key hashes, between those of the others.
pub(super) const KEY_RANGES: Subject = Subject {
    create: |it, index| {
        let bound = |part: u64| (part * 65_536 / (10 * it.size)) as i32;
        let parts = (0..10).map(|round| round * it.size + index);
        let ranges = Vec::from_iter(parts.map(|part| IntRange {
            start: bound(part),
            end: bound(part + 1) - 1,
        }));
        let mut command = joining("t", SubType::KeyShared);
        command.key_shared_meta = Some(KeySharedMeta {
            key_shared_mode: KeySharedMode::Sticky,
            hash_ranges: Values::new(&ranges),
            ..KeySharedMeta::default()
        });
        it.subscribe(index, command);
    },
    ..SHARED
};

/// Each consumer has a topic of its own.
pub(super) const EXCLUSIVE: Subject = Subject {
    create: |it, index| it.subscribe(index, joining(&format!("t{index}"), SubType::Exclusive)),
    employ: |it, index| {
        it.send_to(format!("t{index}"));
        it.ack_next();
    },
    list: Some(|it| {
        let metrics = it.served.engine.metrics().unwrap();
        metrics
            .topics()
            .flat_map(|it| &it.subscriptions)
            .map(|it| it.consumers.len())
            .sum()
    }),
    ..SHARED
};

pub(super) const PLAIN_TOPICS: Subject = Subject {
    create: |it, index| _ = it.admin("PUT", &format!("t{index}"), ""),
    employ: |it, index| it.send_to(format!("t{index}")),
    list: Some(|it| length(&it.served.admin("GET", TOPICS, "")) - 1),
    is_stored: true,
    delete: |it, index| _ = it.admin("DELETE", &format!("t{index}"), ""),
};

pub(super) const PARTITIONS: Subject = Subject {
    create: |it, index| {
        if index == 0 {
            it.admin("PUT", "p/partitions", &it.size.to_string());
        }
        it.client
            .produce(&format!("p-partition-{index}"), index, "")
            .unwrap();
    },
    employ: |it, index| {
        publish(&mut it.client, index);
        if index + 1 == it.size {
            assert_eq!(
                it.admin("GET", "p/partitioned-stats", "")["msgInCounter"],
                it.size
            );
        }
    },
    delete: |it, index| {
        if index == 0 {
            it.admin("DELETE", "p/partitions", "");
        }
    },
    ..PLAIN_TOPICS
};

/// Each policy is on a topic of its own.
pub(super) const POLICIES: Subject = Subject {
    create: |it, index| {
        it.send_to(format!("t{index}"));
        it.admin("POST", &format!("t{index}/messageTTL"), "3600");
    },
    employ: |it, index| assert_eq!(it.admin("GET", &format!("t{index}/messageTTL"), ""), 3_600),
    list: Some(|it| {
        let topics =
            (0..it.size).map(|index| it.served.engine.topic(format!("t{index}")).open().unwrap());
        topics
            .filter(|it| it.policy().unwrap().message_ttl_seconds == 3_600)
            .count()
    }),
    is_stored: true,
    delete: |it, index| _ = it.admin("DELETE", &format!("t{index}/messageTTL"), ""),
};

fn schema(version: u64) -> String {
    let field = json!({ "name": format!("f{version}"), "type": "int", "default": 0 });
    json!({ "type": "record", "name": "r", "fields": [field] }).to_string()
}

/// The versions of one topic, each checked against the one before.
pub(super) const SCHEMA_VERSIONS: Subject = Subject {
    create: |it, index| {
        if index == 0 {
            it.admin("PUT", "t/schemaCompatibilityStrategy", "\"FULL\"");
        }
        let body = json!({ "type": "AVRO", "schema": schema(index) }).to_string();
        it.served.admin("POST", &format!("{SCHEMAS}/schema"), &body);
    },
    employ: |it, index| {
        let found = it
            .served
            .admin("GET", &format!("{SCHEMAS}/schema/{index}"), "");
        assert_eq!(found["data"], schema(index));
    },
    list: Some(|it| {
        length(&it.served.admin("GET", &format!("{SCHEMAS}/schemas"), "")["getSchemaResponses"])
    }),
    is_stored: true,
    delete: |it, index| {
        if index == 0 {
            it.served
                .admin("DELETE", &format!("{SCHEMAS}/schema?force=true"), "");
        }
    },
};

pub(super) const WATCHERS: Subject = Subject {
    create: |it, index| {
        it.client.send(WatchTopicList {
            request_id: index,
            watcher_id: index,
            namespace: "public/default",
            topics_pattern: &format!(".*/(t|w|x{index})"),
            topics_hash: None,
        });
        if index + 1 == it.size {
            it.await_watchers(length(&it.served.admin("GET", TOPICS, "")));
        }
    },
    employ: |it, index| {
        if index == 0 {
            it.admin("PUT", "w", "");
            it.await_watchers(1);
        }
    },
    list: None,
    is_stored: false,
    delete: |it, watcher_id| {
        it.client.send(WatchTopicListClose {
            request_id: 0,
            watcher_id,
        });
        it.client.response(0).unwrap();
    },
};
