//! Rate limits and the metrics that attribute a backlog to them.

use std::time::Instant;

use pelton_testkit::{Client, Server};
use pelton_wire::commands::SubType;

fn http(server: &Server, method: &str, path: &str, body: &str) -> String {
    let (status, answer) = server.http(method, path, body);
    assert!(matches!(status, 200 | 204), "{status}: {answer}");
    answer
}

/// The sum of a family's series of one topic.
fn sum(page: &str, family: &str, topic: &str) -> f64 {
    let of_topic = format!("topic=\"persistent://public/default/{topic}\"");
    let series = page.lines().filter(|line| {
        let labels = line.strip_prefix(family);
        labels.is_some_and(|labels| labels.starts_with('{') && labels.contains(&of_topic))
    });
    let numbers = series.map(|line| {
        line.rsplit(' ')
            .next()
            .and_then(|number| number.parse().ok())
    });
    numbers
        .map(|number: Option<f64>| number.expect("a number"))
        .sum()
}

#[test]
fn permits_are_clamped_ignored_flow_is_counted_and_pause_stops_dispatch() {
    let server = Server::start(&[]);
    let topic = "persistent://public/default/t";
    let path = "/admin/v2/persistent/public/default/t";
    let mut client = Client::connected(&server);
    assert_eq!(client.subscribe(topic, "s", SubType::Shared, 1), Ok(()));
    assert_eq!(client.produce(topic, 2, "p"), Ok(()));
    http(&server, "POST", &format!("{path}/subscription/s/pause"), "");
    for (consumer, permits) in [(1, u32::MAX), (1, u32::MAX), (1, 0), (9, 1)] {
        client.flow(consumer, permits);
    }
    client.publish(2, 0, b"x");
    client.receipt(0);
    let stats = http(&server, "GET", &format!("{path}/stats"), "").replace(' ', "");
    for field in [
        r#""availablePermits":2147483647"#,
        r#""totalAvailablePermits":8589934590"#,
        r#""permitsGranted":8589934590"#,
        r#""kind":"paused""#,
    ] {
        assert!(stats.contains(field), "{field}: {stats}");
    }
    let page = http(&server, "GET", "/metrics", "");
    for reason in ["out_of_range", "no_consumer"] {
        let line = format!("pelton_flow_ignored_total{{reason=\"{reason}\"}} 1\n");
        assert!(page.contains(&line), "{page}");
    }
    http(
        &server,
        "POST",
        &format!("{path}/subscription/s/resume"),
        "",
    );
    assert_eq!(client.receive(), b"x");
}

#[test]
fn counters_distinguish_throttling_from_a_slow_consumer() {
    let server = Server::start(&[]);
    let mut client = Client::connected(&server);
    for (id, topic, permits) in [(1, "limited", 100), (2, "slow", 2)] {
        assert_eq!(client.produce(topic, id, topic), Ok(()));
        // The rate is so low that no token is added during the test.
        let rate = r#"{"dispatchThrottlingRateInMsg": 2, "ratePeriodInSecond": 3600}"#;
        if topic == "limited" {
            let path = format!("/admin/v2/persistent/public/default/{topic}/dispatchRate");
            http(&server, "POST", &path, rate);
        }
        assert_eq!(
            client.subscribe(topic, "s", SubType::Shared, 10 + id),
            Ok(())
        );
        client.flow(10 + id, permits);
        for sequence in 0..5 {
            client.publish(id, sequence, b"m");
            client.receipt(sequence);
        }
    }
    let seconds = |page: &str, topic| {
        let family = "pelton_subscription_dispatch_throttled_seconds_total";
        sum(page, family, topic)
    };
    let first = http(&server, "GET", "/metrics", "");
    let began = Instant::now();
    let (last, at_least_s) = loop {
        let at_least_s = began.elapsed().as_secs_f64();
        let page = http(&server, "GET", "/metrics", "");
        if seconds(&page, "limited") - seconds(&first, "limited") > 0.05 && at_least_s > 0.0 {
            break (page, at_least_s);
        }
    };
    for (topic, is_limited) in [("limited", true), ("slow", false)] {
        let backlog = sum(&last, "pulsar_subscription_back_log", topic);
        assert_eq!(backlog, 5.0, "{topic}: nothing is acked");
        let rate = (seconds(&last, topic) - seconds(&first, topic)) / at_least_s;
        assert_eq!(rate > 0.5, is_limited, "{topic}: {rate}");
        let withheld = sum(&last, "pulsar_subscription_dispatch_throttled_msgs", topic);
        assert_eq!(withheld > 0.0, is_limited, "{topic}: {withheld}");
    }
}

#[test]
fn a_namespace_rate_applies_to_new_topics_and_lifts_immediately() {
    let server = Server::start(&[]);
    let path = "/admin/v2/namespaces/public/default/subscriptionDispatchRate";
    server.post(
        path,
        r#"{"dispatchThrottlingRateInMsg": 2, "ratePeriodInSecond": 3600}"#,
    );
    let [mut producer, mut consumer] = [(); 2].map(|()| Client::connected(&server));
    assert_eq!(consumer.subscribe("t", "s", SubType::Shared, 1), Ok(()));
    consumer.flow(1, 100);
    consumer.ping();
    assert_eq!(producer.produce("t", 1, "p"), Ok(()));
    for number in 0..10 {
        producer.publish(1, number, &number.to_le_bytes());
        producer.receipt(number);
    }
    let stats = server.get("/admin/v2/persistent/public/default/t/stats");
    let out = stats["msgOutCounter"].as_u64().expect("a number");
    assert!((2..=3).contains(&out), "the burst, and one of debt: {out}");
    server.update("DELETE", path, "");
    for number in 0..10_u64 {
        assert_eq!(consumer.receive(), number.to_le_bytes());
    }
}
