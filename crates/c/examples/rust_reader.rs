//! Prints and acknowledges a subscription's backlog. tests/c/service.py reads with it what C++ wrote.
//!
//! Usage: `rust_reader DIRECTORY TOPIC SUBSCRIPTION`

fn main() -> Result<(), Box<dyn std::error::Error>> {
    let [_, dir, topic, name] = &std::env::args().collect::<Vec<_>>()[..] else {
        return Err("usage: rust_reader DIRECTORY TOPIC SUBSCRIPTION".into());
    };
    let engine = pelton::Engine::builder(dir).open()?;
    let topic = engine.topic(topic).open()?;
    // The writer may have stored a rate limit.
    topic.update_policy(|it| *it = pelton::Policy::default())?;
    let found = topic
        .subscriptions()?
        .into_iter()
        .find(|it| it.name == *name);
    let backlog = found.ok_or("no such subscription")?.backlog_messages;
    let mut consumer = topic.subscribe(name).open()?;
    for _ in 0..backlog {
        let message = consumer.recv_message()?;
        println!("{}", std::str::from_utf8(message.payload())?);
        message.ack();
    }
    Ok(consumer.close()?)
}
