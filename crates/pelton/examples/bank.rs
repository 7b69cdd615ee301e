//! Posts transfers between accounts on four workers, with atomic writes.
//!
//! `cargo run -p pelton --example bank [DIRECTORY]`
//!
//! Each transfer becomes one debit and one credit, exactly once. With a directory, you can kill the
//! program at any time and run it again.

use std::error::Error;
use std::path::{Path, PathBuf};
use std::time::Duration;

use pelton::error::ErrorKind;
use pelton::{Engine, InitialPosition, Message, RecvError, SubscriptionKind, Topic};

type Result<T> = std::result::Result<T, Box<dyn Error + Send + Sync>>;

const ACCOUNTS: usize = 20;
const TRANSFERS: u32 = 5_000;

/// Returns the payer, the payee and the amount of a transfer.
fn transfer(number: u32) -> [u8; 3] {
    let [_, payer, payee, amount] = number.wrapping_mul(0x9e37_79b9).to_le_bytes();
    [payer % ACCOUNTS as u8, payee % ACCOUNTS as u8, amount]
}

/// Sends every transfer. Their ids keep a second run from sending them twice.
fn order(transfers: &Topic) -> Result<()> {
    transfers.set_id_window(Duration::MAX, TRANSFERS)?;
    let sender = match transfers.sender().open() {
        Err(error) if error.kind() == ErrorKind::Terminated => return Ok(()),
        opened => opened?,
    };
    for number in 0..TRANSFERS {
        let (body, id) = (transfer(number), number.to_le_bytes());
        sender.send(Message::new(&body).key(&body[..1]).id(&id))?;
    }
    sender.flush()?;
    Ok(transfers.terminate()?)
}

fn post(engine: &Engine, [transfers, debits, credits]: &[Topic; 3]) -> Result<()> {
    let mut consumer = transfers
        .subscribe("books")
        .kind(SubscriptionKind::KeyShared)
        .open()?;
    let mut writer = engine
        .atomic_writer()
        .source(transfers)
        .destination(debits)
        .destination(credits)
        .open()?;
    loop {
        let transfer = match consumer.recv() {
            Err(RecvError::EndOfTopic { .. }) => return Ok(writer.flush()?),
            received => received?,
        };
        let mut write = writer.write()?;
        // A write acks a whole entry, so it must cover every message of a batch.
        for message in transfer.messages() {
            let [payer, payee, amount]: [u8; 3] = message.payload.try_into()?;
            write.send(debits, [payer, amount])?;
            write.send(credits, [payee, amount])?;
        }
        write.ack(transfer)?;
        // Many writes share a sync. If one fails, its transfer is delivered again.
        write.commit();
    }
}

/// Adds all postings of a topic to the balances.
fn add_up(postings: &Topic, sign: i64, balances: &mut [i64]) -> Result<()> {
    let mut reader = postings.reader(InitialPosition::Earliest).open()?;
    while reader.has_message_available()? {
        let posting = reader.messages().next().ok_or("the topic has ended")??;
        let [account, amount]: [u8; 2] = posting.payload().try_into()?;
        balances[usize::from(account)] += sign * i64::from(amount);
    }
    Ok(())
}

fn main() -> Result<()> {
    let temporary = tempfile::tempdir()?;
    let dir = std::env::args_os()
        .nth(1)
        .map_or(temporary.path().to_owned(), PathBuf::from);
    run(&dir)
}

fn run(dir: &Path) -> Result<()> {
    let engine = Engine::builder(dir).open()?;
    let open = |name: &str| -> Result<Topic> {
        let topic = engine.topic(name).open()?;
        topic.create_subscription("books", InitialPosition::Earliest)?;
        Ok(topic)
    };
    let topics = [open("transfers")?, open("debits")?, open("credits")?];
    order(&topics[0])?;
    std::thread::scope(|scope| {
        let workers = [(); 4].map(|()| scope.spawn(|| post(&engine, &topics)));
        workers
            .into_iter()
            .try_for_each(|it| it.join().expect("a worker has panicked"))
    })?;

    let (mut balances, mut expected) = ([0; ACCOUNTS], [0; ACCOUNTS]);
    add_up(&topics[1], -1, &mut balances)?;
    add_up(&topics[2], 1, &mut balances)?;
    for [payer, payee, amount] in (0..TRANSFERS).map(transfer) {
        expected[usize::from(payer)] -= i64::from(amount);
        expected[usize::from(payee)] += i64::from(amount);
    }
    if balances != expected {
        return Err(format!("the balances are {balances:?}, not {expected:?}").into());
    }
    println!("{TRANSFERS} transfers are posted, and all {ACCOUNTS} balances are right");
    Ok(())
}

#[test]
fn atomic_writes_keep_the_balances_right_across_a_restart() -> Result<()> {
    let dir = tempfile::tempdir()?;
    run(dir.path())?;
    run(dir.path())
}
