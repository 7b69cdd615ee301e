//! `/metrics` and lists on a server with more topics than one turn reports.

use std::collections::BTreeSet;
use std::io::Read as _;

use flate2::read::GzDecoder;
use pelton_testkit::{Client, Request, Response, Server, wait_for};
use pelton_wire::commands::SubType;

const TOPICS: &str = "/admin/v2/persistent/public/default";

/// Returns the series of a page without their values. Checks that each follows its family's header.
fn series(page: &str) -> BTreeSet<&str> {
    let mut family = "";
    let mut families = BTreeSet::new();
    let mut series = BTreeSet::new();
    for line in page.lines().filter(|line| !line.starts_with("# HELP ")) {
        if let Some(header) = line.strip_prefix("# TYPE ") {
            family = header.split(' ').next().unwrap();
            assert!(families.insert(family), "{family} is declared twice");
            continue;
        }
        let (name, value) = line.rsplit_once(' ').expect(line);
        assert!(
            name.starts_with(family) && value.parse::<f64>().is_ok(),
            "{line}"
        );
        assert!(series.insert(name), "{name} is listed twice");
    }
    series
}

#[test]
fn a_large_page_is_streamed_whole_with_and_without_gzip() {
    let server = Server::start(&["--shards=2", "--balance=false"]);
    server.update("PUT", &format!("{TOPICS}/p/partitions"), "400");
    server.update("PUT", &format!("{TOPICS}/p/subscription/s"), "");
    let Response {
        head, body: plain, ..
    } = server.send(Request::new("GET", "/metrics"));
    assert!(
        head.contains("chunked") && !head.contains("content-encoding"),
        "{head}"
    );
    let plain = String::from_utf8(plain).unwrap();
    assert_eq!(
        plain.matches("\npulsar_subscription_back_log{").count(),
        400
    );
    assert!(plain.contains("\npulsar_subscriptions_count{cluster=\"pelton\"} 400\n"));

    let Response {
        head, body: packed, ..
    } = server.send(Request::new("GET", "/metrics").header("accept-encoding", "gzip"));
    assert!(head.contains("content-encoding: gzip\r\n"), "{head}");
    let mut unpacked = String::new();
    GzDecoder::new(&packed[..])
        .read_to_string(&mut unpacked)
        .unwrap();
    assert!(series(&unpacked) == series(&plain));
    assert!(packed.len() < plain.len() / 10, "{} bytes", packed.len());

    let length = |value: &serde_json::Value| value.as_array().unwrap().len();
    assert_eq!(length(&server.get(TOPICS)), 400);
    assert_eq!(length(&server.get("/pelton/explain")["waiting"]), 400);
    assert_eq!(server.get("/pelton/overview")["topicsTotal"], 400);
}

#[test]
fn a_request_about_one_topic_does_not_visit_the_others() {
    let server = Server::start(&[]);
    // On a busy host, one request for all 1,000 partitions could exceed the server's time limit.
    for topic in 0..10 {
        server.update("PUT", &format!("{TOPICS}/p{topic}/partitions"), "100");
        server.update("PUT", &format!("{TOPICS}/p{topic}/subscription/s"), "");
    }
    let requests = || {
        let (_, page) = server.http("GET", "/metrics?detail=server", "");
        let name = "pelton_lane_dispatched_total{shard=\"0\",lane=\"control\"} ";
        let value = page.lines().find_map(|line| line.strip_prefix(name));
        value.unwrap().parse::<u64>().unwrap()
    };
    let first = requests();
    let second = requests();
    for path in ["internalStats", "subscriptions", "subscription/s/explain"] {
        server.get(&format!("{TOPICS}/p0-partition-7/{path}"));
    }
    let walk = second - first;
    let third = requests();
    assert!(
        walk > 10 && third - second - walk < walk,
        "{first} {second} {third}"
    );
}

#[test]
fn the_level_of_detail_comes_from_the_query_or_the_flag() {
    let server = Server::start(&["--metrics-detail=topic"]);
    let _client = server.backlog(SubType::Shared, 1);
    for (query, levels) in [
        ("", 1),
        ("detail=server", 0),
        ("detail=subscription", 2),
        ("detail=consumer", 3),
        ("exposeTopicLevelMetricsInPrometheus=false", 0),
        ("exposeConsumerLevelMetricsInPrometheus=false", 1),
        (
            "detail=consumer&exposeConsumerLevelMetricsInPrometheus=false",
            2,
        ),
    ] {
        let (_, page) = server.http("GET", &format!("/metrics?{query}"), "");
        let found =
            [",topic=", ",subscription=", ",consumer_id="].map(|label| page.contains(label));
        assert_eq!(found, [0, 1, 2].map(|level| level < levels), "{query}");
        assert!(page.contains("\npulsar_consumers_count{cluster=\"pelton\"} 1\n"));
    }
    let (status, reason) = server.http("GET", "/metrics?detail=all", "");
    assert!(
        status == 412 && reason.contains("subscription or consumer"),
        "{reason}"
    );
}

#[test]
fn an_idle_subscription_has_at_most_20_series_with_those_of_its_consumer() {
    let server = Server::start(&[]);
    let mut client = server.backlog(SubType::Shared, 1);
    client.flow(2, 10);
    let id = client.receive_id();
    client.ack(2, id);
    wait_for(|| {
        let stats = server.get(&format!("{TOPICS}/t/internalStats"));
        let is_acked = stats["cursors"]["s"]["markDeletePosition"] == stats["lastConfirmedEntry"];
        is_acked.then_some(()).ok_or("no ack")
    });
    // The first scrape reports rates of 0, as any does some time after the last message.
    let (_, page) = server.http("GET", "/metrics", "");
    let own = Vec::from_iter(page.lines().filter(|it| it.contains(",subscription=")));
    assert!(own.len() <= 20, "{own:#?}");
    let ack_rate = "pulsar_subscription_msg_ack_rate{";
    assert!(own.iter().any(|it| it.starts_with(ack_rate)), "{own:#?}");
}

#[test]
fn each_shard_has_storage_series() {
    let server = Server::start(&["--shards=2"]);
    let (_, page) = server.http("GET", "/metrics?detail=server", "");
    let series = series(&page);
    let names = "disk_bytes live_bytes packs pack_bytes index_bytes packs_written_total
        collected_bytes_total collections_failed_total index_pages_read_total";
    for name in names.split_whitespace() {
        for shard in 0..2 {
            let name = format!("pelton_storage_{name}{{shard=\"{shard}\"}}");
            assert!(series.contains(&*name), "{name}");
        }
    }
}

/// Returns the sum of the series that start with `family` and contain `label`.
fn sum_of(page: &str, family: &str, label: &str) -> f64 {
    let lines = page.lines().filter_map(|line| line.strip_prefix(family));
    let found = lines.filter(|rest| rest.contains(label));
    let values = found.map(|rest| rest.rsplit_once(' ').unwrap().1.parse::<f64>().unwrap());
    values.sum()
}

#[test]
fn counts_get_labels_only_on_request_and_keep_their_sums() {
    let server = Server::start(&[]);
    let _client = server.backlog(SubType::Shared, 1);
    server.update("PUT", "/admin/v2/persistent/a/b/u/subscription/s", "");
    let [whole, split] =
        ["/metrics", "/metrics?splitCounts=true"].map(|it| server.http("GET", it, "").1);
    assert!(series(&split).is_superset(&series(&whole)));
    for (what, label, total) in [
        ("topics", "public/default", 2.0),
        ("subscriptions", "default/t", 2.0),
        ("producers", "default/t", 1.0),
        ("consumers", "default/t", 1.0),
    ] {
        let family = format!("pulsar_{what}_count");
        let sums = |page: &str| ["", label].map(|it| sum_of(page, &family, it));
        assert_eq!([sums(&whole), sums(&split)], [[total, 0.0], [total, 1.0]]);
    }
}

#[test]
fn buckets_count_each_entry_once_and_omit_idle_topics() {
    let server = Server::start(&["--durability=synced", "--shards=2", "--balance=false"]);
    server.update("PUT", &format!("{TOPICS}/idle"), "");
    let quota = r#"{"limitSize":9000000,"policy":"producer_exception"}"#;
    drop(server.backlog(SubType::Shared, 3));
    server.post(&format!("{TOPICS}/t/backlogQuota"), quota);
    server.update("PUT", &format!("{TOPICS}/t/unload"), "");
    let mut client = Client::for_topic(&server, "t");
    client.produce("t", 1, "other").unwrap();
    let scrape = || server.http("GET", "/metrics", "").1;
    let page = wait_for(|| {
        for bytes in [600, 600, 3_000] {
            client.publish(1, 0, &vec![0; bytes]);
            client.receipt(0);
        }
        let has_rates = |page: &String| sum_of(page, "pulsar_rate_in", "") > 0.0;
        Some(scrape()).filter(has_rates).ok_or("no rates")
    });
    let rate = sum_of(&page, "pulsar_rate_in", "");
    for (family, factor) in [
        ("pulsar_entry_size_le_1_kb", 40.0),
        ("pulsar_entry_size_le_4_kb", 20.0),
        ("pulsar_entry_size_", 60.0),
        ("pulsar_storage_write_latency_count", 60.0),
        // The count, and the buckets.
        ("pulsar_storage_write_latency_", 120.0),
        ("pulsar_storage_write_rate", 1.0),
    ] {
        let found = sum_of(&page, family, "default/t") / rate;
        assert!((found - factor).abs() < 1e-6, "{family}: {found}");
    }
    assert_eq!(sum_of(&page, "pulsar_storage_backlog_quota_limit", ""), 9e6);
    assert_eq!(page.matches("default/idle").count(), 12);
}
