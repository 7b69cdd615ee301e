//! Checks ordering and ack receipts across a topic unload with the `magnetar-driver` client.
//!
//! Usage: `magnetar URL ADMIN`

use std::error::Error;
use std::process::Command;
use std::time::{Duration, SystemTime};

use magnetar::{OutgoingMessage, PulsarClient};

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    let url = std::env::args().nth(1).ok_or("magnetar URL ADMIN")?;
    let admin = std::env::args().nth(2).ok_or("magnetar URL ADMIN")?;
    let now_ns = SystemTime::now()
        .duration_since(SystemTime::UNIX_EPOCH)?
        .as_nanos();
    let topic = format!("persistent://public/default/magnetar-{now_ns}");
    let client = PulsarClient::builder().service_url(url).build().await?;
    let consumer = client
        .consumer(&topic)
        .subscription("s")
        .subscribe()
        .await?;
    let producer = client.producer(&topic).create().await?;
    for i in 0..10 {
        if i == 5 {
            let unload = format!("{admin}/admin/v2/{}/unload", topic.replace("://", "/"));
            let asked = Command::new("curl").args(["-sSfXPUT", &unload]).status()?;
            assert!(asked.success());
        }
        let message = OutgoingMessage::with_payload(i.to_string().into_bytes());
        producer.send(message.into()).await?;
        let message = tokio::time::timeout(Duration::from_secs(60), consumer.receive()).await??;
        assert_eq!(message.payload, i.to_string().as_bytes());
        consumer.ack(message.message_id).await?;
    }
    let more = tokio::time::timeout(Duration::from_millis(300), consumer.receive()).await;
    assert!(more.is_err(), "expected only ten messages");
    println!("ok   ten messages, each ack answered, across an unload");
    Ok(())
}
