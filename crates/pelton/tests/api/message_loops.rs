//! The iterators and streams of messages.

use std::pin::pin;
use std::sync::Arc;
use std::task::{Context, Waker};

use pelton::InitialPosition::Earliest;
use pelton::consumers::{MessageSource, MessageStream, Select};
use pelton::{Durability, ReceivedMessage, RecvError, SubscriptionKind};

use crate::common::{LONG, Wakes, block_on, memory, subscribed};
use crate::fixture::Fixture;

fn letter(message: &ReceivedMessage) -> char {
    message.payload()[0].into()
}

fn acked(messages: impl Iterator<Item = Result<ReceivedMessage, RecvError>>) -> String {
    messages
        .map(Result::unwrap)
        .map(|it| (letter(&it), it.ack()).0)
        .collect()
}

fn items<R: MessageSource>(mut stream: MessageStream<R>) -> impl Iterator<Item = R::Item> {
    std::iter::from_fn(move || block_on(stream.next()))
}

#[test]
fn every_receiver_yields_each_message_of_a_batch_and_ends_with_the_topic() {
    let engine = memory();
    let parts = engine.topic("t").open_partitioned(2).unwrap();
    parts.create_subscription("keeps", Earliest).unwrap();
    let topic = &parts.partitions()[1];
    let mut producer = topic.producer().open().unwrap();
    producer.send_batch(["a", "b", "c"]).unwrap();
    producer.send("d").unwrap().wait().unwrap();
    parts.terminate().unwrap();
    macro_rules! check {
        ($open:expr) => {{
            assert_eq!(acked($open.unwrap().messages()), "abcd");
            topic.seek("s", Earliest).unwrap();
            let mut receiver = $open.unwrap();
            assert_eq!(acked(receiver.messages().take(1)), "a");
            assert_eq!(acked(items(receiver.into_message_stream())), "bcd");
            topic.seek("s", Earliest).unwrap();
        }};
    }
    check!(topic.subscribe("s").initial(Earliest).open());
    check!(topic.subscribe("s").open_shared());
    check!(parts.subscribe("s").open());
    check!(parts.subscribe("s").open_shared());
    check!(topic.reader(Earliest).open());

    // The first consumer ends at once, and the second keeps its index.
    let open = |name| {
        parts
            .partitions()
            .iter()
            .map(move |it| it.subscribe(name).initial(Earliest).open().unwrap())
    };
    let of_second = |(index, message)| {
        assert_eq!(index, 1);
        Ok(message)
    };
    assert_eq!(
        acked(
            Select::new()
                .messages(open("x"))
                .map(Result::unwrap)
                .map(of_second)
        ),
        "abcd"
    );
    let stream = Select::biased().into_message_stream(open("y"));
    assert_eq!(
        acked(items(stream).map(Result::unwrap).map(of_second)),
        "abcd"
    );
}

#[test]
fn a_lasting_error_is_the_last_item() {
    let engine = memory();
    let (_, mut consumer) = subscribed(&engine, "t", "s");
    engine.shutdown(LONG);
    let all = Vec::from_iter(consumer.messages().take(2));
    assert!(matches!(all[..], [Err(RecvError::Closed { .. })]));
    assert_eq!(Select::new().messages([&mut consumer]).take(2).count(), 1);
    assert_eq!(items(consumer.into_message_stream()).take(2).count(), 1);
}

#[cfg(feature = "stream")]
#[test]
fn it_is_a_stream_of_the_futures_crate() {
    let engine = memory();
    let (topic, consumer) = subscribed(&engine, "t", "s");
    topic
        .producer()
        .open()
        .unwrap()
        .send_batch(["a", "b"])
        .unwrap();
    let mut stream = pin!(consumer.into_message_stream());
    let next = || {
        block_on(std::future::poll_fn(|it| {
            futures_core::Stream::poll_next(stream.as_mut(), it)
        }))
    };
    assert_eq!(acked(std::iter::from_fn(next).take(2)), "ab");
}

#[test]
fn a_stream_that_is_no_longer_polled_keeps_no_job_from_other_workers() {
    for durability in [Durability::Memory, Durability::Synced] {
        let mut f = Fixture::new(durability);
        let pool = f
            .driver
            .run_until(f.topic.subscribe("s").begin_shared())
            .unwrap();
        let mut away = pool.clone().into_message_stream();
        let mut selected = Select::new().into_message_stream([pool.clone()]);
        let (mut worker, wakes) = (pool.clone(), Arc::new(Wakes::default()));
        let waker = Waker::from(Arc::clone(&wakes));
        for _ in 0..3 {
            let unheard = &mut Context::from_waker(Waker::noop());
            assert!(pin!(away.next()).poll(unheard).is_pending());
            assert!(pin!(selected.next()).poll(unheard).is_pending());
            let mut job = pin!(worker.recv_message_async());
            assert!(
                job.as_mut()
                    .poll(&mut Context::from_waker(&waker))
                    .is_pending()
            );
            f.send("a");
            f.run_briefly();
            assert!(wakes.take() > 0);
            f.driver.run_until(job).unwrap().ack();
        }
    }
}

#[test]
fn a_reader_counts_the_rest_of_a_batch_as_available_until_it_seeks() {
    let mut f = Fixture::new(Durability::Synced);
    let _keeps = f.join(SubscriptionKind::Exclusive, |it| it);
    f.send_batch("abc");
    f.driver.run_until(async {
        let mut stream = f
            .topic
            .reader(Earliest)
            .begin()
            .await
            .unwrap()
            .into_message_stream();
        let mut read = String::new();
        while stream
            .get_mut()
            .has_message_available_async()
            .await
            .unwrap()
        {
            read.push(letter(&stream.next().await.unwrap().unwrap()));
            if read == "ab" {
                stream.get_mut().begin_seek(Earliest).await.unwrap();
            }
        }
        assert_eq!(read, "ababc");
        f.topic.begin_terminate().await.unwrap();
        assert!(stream.next().await.is_none());
    });
}

#[test]
fn a_released_message_returns_uncounted_and_an_async_close_stores_the_acks() {
    let mut f = Fixture::new(Durability::Synced);
    let mut stream = f
        .join(SubscriptionKind::Shared, |it| it)
        .into_message_stream();
    f.send_batch("abcd");
    let mut next = |expected| {
        let message = f.driver.run_until(stream.next()).unwrap().unwrap();
        assert_eq!((letter(&message), message.redelivery_count()), expected);
        message
    };
    next(('a', 0)).ack();
    next(('b', 0)).release();
    next(('c', 0)).release();
    next(('d', 0)).reject();
    next(('b', 0)).release();
    next(('c', 0)).nack();
    next(('b', 1)).ack();
    next(('c', 1)).ack();
    f.driver
        .run_until(stream.into_inner().close_async())
        .unwrap();
    assert_eq!(f.after_power_cut().stats().backlog_messages, 0);
}
