//! The topics and their stages.
//!
//! ```text
//! orders -validate-> valid -price-> priced -book-> booked
//!            '-> rejected                     '--> invoices
//! ```

use pelton::{Engine, HandlerDelivery, HandlerGuard, InitialPosition, Message, Topic, Verdict};
use zerocopy::{FromBytes as _, IntoBytes as _};

use crate::Result;
use crate::order::{Order, Priced};

/// The price of each item.
const CENTS: [u64; 3] = [250, 320, 1999];

pub(crate) struct Pipeline {
    pub(crate) orders: Topic,
    handlers: [HandlerGuard; 5],
}

impl Pipeline {
    /// Opens the topics and starts the stages, which resume where the last run ended.
    pub(crate) async fn open(engine: &Engine) -> Result<Pipeline> {
        let orders = topic(engine, "orders", &["validate"]).await?;
        let valid = topic(engine, "valid", &["price"]).await?;
        let priced = topic(engine, "priced", &["book"]).await?;
        // `export` keeps the results for the rest of the business.
        let booked = topic(engine, "booked", &["reply", "export"]).await?;
        let rejected = topic(engine, "rejected", &["reply", "export"]).await?;
        let invoices = topic(engine, "invoices", &["export"]).await?;
        orders
            .update_policy_async(|policy| policy.deduplication_enabled = true)
            .await?;

        // Each stage forwards the message that it received, with at most another payload, because
        // its properties hold the address for the reply.
        let mut to_valid = valid.begin_forwarder().await?;
        let mut to_rejected = rejected.begin_forwarder().await?;
        let validate = handler(move |entry, message| {
            let order = Order::ref_from_bytes(message.payload).or(Err("not an order"))?;
            match fault(order) {
                None => entry.forward(&mut to_valid, message)?,
                Some(why) => {
                    let rejection = [order.as_bytes(), why.as_bytes()].concat();
                    entry.forward(&mut to_rejected, message.payload(&rejection))?;
                }
            }
            Ok(())
        });

        let mut to_priced = priced.begin_forwarder().await?;
        let price = handler(move |entry, message| {
            let order = *Order::ref_from_bytes(message.payload).or(Err("not an order"))?;
            let each = CENTS.get(order.item.get() as usize).ok_or("no price")?;
            let cents = (each * u64::from(order.quantity)).into();
            let priced = Priced { order, cents };
            Ok(entry.forward(&mut to_priced, message.payload(priced.as_bytes()))?)
        });

        let mut to_invoices = invoices.begin_forwarder().await?;
        let mut to_booked = booked.begin_forwarder().await?;
        let book = handler(move |entry, message| {
            entry.forward(&mut to_invoices, message)?;
            Ok(entry.forward(&mut to_booked, message)?)
        });

        // A reply from a stage would leave before its outputs are stored. These two handlers see
        // only what is stored already.
        let confirm = handler(|_, message| {
            let priced = Priced::ref_from_bytes(message.payload).or(Err("not a priced order"))?;
            message.reply(format!("booked {}", priced.cents));
            Ok(())
        });
        let decline = handler(|_, message| {
            let (_, why) = Order::ref_from_prefix(message.payload).or(Err("not a rejection"))?;
            message.reply([b"rejected ", why].concat());
            Ok(())
        });

        let stage = |topic: &Topic, name: &str| topic.subscribe(name).exactly_once();
        let handlers = [
            stage(&orders, "validate").begin_handler(validate).await?,
            stage(&valid, "price").begin_handler(price).await?,
            stage(&priced, "book").begin_handler(book).await?,
            booked.subscribe("reply").begin_handler(confirm).await?,
            rejected.subscribe("reply").begin_handler(decline).await?,
        ];
        Ok(Pipeline { orders, handlers })
    }

    /// Fails if a handler has stopped, as it does after a panic.
    pub(crate) fn check(&self) -> Result<()> {
        match self.handlers.iter().find_map(HandlerGuard::detached) {
            Some(reason) => Err(format!("a handler has stopped: {reason:?}").into()),
            None => Ok(()),
        }
    }
}

/// Returns the reason to reject `order`. An order that is validated again after a crash must go to
/// the same topic, so this depends on nothing else.
fn fault(order: &Order) -> Option<&'static str> {
    if order.item.get() as usize >= CENTS.len() {
        Some("unknown item")
    } else if order.quantity == 0 {
        Some("zero quantity")
    } else {
        None
    }
}

/// Opens a topic with its subscriptions, without which it would keep nothing.
async fn topic(engine: &Engine, name: &str, subscriptions: &[&str]) -> Result<Topic> {
    let topic = engine.topic(name).begin().await?;
    for subscription in subscriptions {
        topic
            .begin_create_subscription(subscription, InitialPosition::Earliest)
            .await?;
    }
    for found in topic.begin_subscriptions().await? {
        println!(
            "backlog of {name}/{}: {}",
            found.name, found.backlog_messages
        );
    }
    Ok(topic)
}

/// Makes a handler that calls `step` for each message. A retry would fail in the same way, so an
/// error rejects the entry.
fn handler(
    mut step: impl FnMut(&HandlerDelivery<'_>, Message<'_>) -> Result<()> + Send + 'static,
) -> impl FnMut(&HandlerDelivery<'_>) -> Verdict + Send + 'static {
    move |entry| match entry
        .messages()
        .try_for_each(|message| step(entry, message))
    {
        Ok(()) => Verdict::Ack,
        Err(error) => {
            eprintln!("dropped the entry at {:?}: {error}", entry.position());
            Verdict::Reject
        }
    }
}
