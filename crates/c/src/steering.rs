//! Pauses, the limits of single keys, retries on demand, and the list of waiting jobs.

use std::ffi::c_void;
use std::mem::MaybeUninit;
use std::time::Duration;

use pelton::Topic;
use pelton::consumers::{Jobs, Page, PageStart, Pause};
use serde_json::json;

use crate::arguments::{FOREVER, Text, bytes, optional_bytes, required};
use crate::error::{ErrorOut, Failure, call};
use crate::options;
use crate::position::pelton_position;
use crate::status::pelton_status;
use crate::strings::{StringOut, give};
use crate::topic::pelton_topic;
use crate::values::{Parsed, rate as parse_rate};

fn pause_of(time_ns: u64) -> Pause {
    match time_ns {
        0 => Pause::Off,
        FOREVER => Pause::On,
        _ => Pause::For(Duration::from_nanos(time_ns)),
    }
}

/// Pauses a subscription for `time_ns`, or with `PELTON_FOREVER` until it is resumed. A time of 0 resumes it.
#[unsafe(no_mangle)]
pub extern "C" fn pelton_topic_set_paused(
    topic: Option<&pelton_topic>,
    subscription: Text,
    time_ns: u64,
    error: ErrorOut,
) -> pelton_status {
    call(error, || {
        let topic = &required(topic, "topic")?.0;
        Ok(topic.set_paused(subscription.utf8("subscription")?, pause_of(time_ns))?)
    })
}

/// Like `pelton_topic_set_paused`, for one key of a keyed pool. Its running jobs go on.
///
/// # Safety
/// `key` must point to `key_size` bytes.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn pelton_topic_set_key_paused(
    topic: Option<&pelton_topic>,
    subscription: Text,
    key: *const c_void,
    key_size: usize,
    time_ns: u64,
    error: ErrorOut,
) -> pelton_status {
    call(error, || {
        let (topic, name) = (
            &required(topic, "topic")?.0,
            subscription.utf8("subscription")?,
        );
        // SAFETY: the caller vouches for the bytes.
        let key = unsafe { bytes(key, key_size, "key") }?;
        Ok(topic.set_key_paused(name, key, pause_of(time_ns))?)
    })
}

/// Gives one key of a keyed pool its own `rate`, in the form of the option `key_rate`. Null removes it.
///
/// # Safety
/// `key` must point to `key_size` bytes.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn pelton_topic_set_key_rate(
    topic: Option<&pelton_topic>,
    subscription: Text,
    key: *const c_void,
    key_size: usize,
    rate: Text,
    error: ErrorOut,
) -> pelton_status {
    call(error, || {
        let (topic, name) = (
            &required(topic, "topic")?.0,
            subscription.utf8("subscription")?,
        );
        // SAFETY: the caller vouches for the bytes.
        let key = unsafe { bytes(key, key_size, "key") }?;
        let rate = (rate.optional_utf8("rate")?).map(|it| options::parse("rate", it, parse_rate));
        Ok(topic.set_key_rate(name, key, rate.transpose()?)?)
    })
}

/// Gives one key of a keyed pool its own limit on the `jobs` that run at once. 0 removes it. The key's jobs
/// run in order only while its limit is 1.
///
/// # Safety
/// `key` must point to `key_size` bytes.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn pelton_topic_set_key_concurrency(
    topic: Option<&pelton_topic>,
    subscription: Text,
    key: *const c_void,
    key_size: usize,
    jobs: u32,
    error: ErrorOut,
) -> pelton_status {
    call(error, || {
        let (topic, name) = (
            &required(topic, "topic")?.0,
            subscription.utf8("subscription")?,
        );
        // SAFETY: the caller vouches for the bytes.
        let key = unsafe { bytes(key, key_size, "key") }?;
        Ok(topic.set_key_concurrency(name, key, (jobs > 0).then_some(jobs as usize))?)
    })
}

/// Makes the jobs due that are in backoff or postponed: those with `key`, or the one at `position`, or all if
/// both are null. They keep their attempts. `retried`, which may be null, gets their number.
///
/// # Safety
/// `key` must be null, or point to `key_size` bytes.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn pelton_topic_retry_now(
    topic: Option<&pelton_topic>,
    subscription: Text,
    key: *const c_void,
    key_size: usize,
    position: Option<&pelton_position>,
    retried: Option<&mut MaybeUninit<u64>>,
    error: ErrorOut,
) -> pelton_status {
    call(error, || {
        let (topic, name) = (
            &required(topic, "topic")?.0,
            subscription.utf8("subscription")?,
        );
        // SAFETY: the caller vouches for the bytes.
        let key = unsafe { optional_bytes(key, key_size, "key") }?;
        let count = topic.retry_now(name, select(key, position)?)?;
        if let Some(out) = retried {
            out.write(count);
        }
        Ok(())
    })
}

/// Returns up to `count` unacknowledged messages, only those with `key` unless that is null, and delivers none.
/// The JSON object has `messages`, as `pelton peek --json` shows them, and `next`. That is null on the last
/// page, and otherwise the `from` of the next. For the first page, `from` is null.
///
/// # Safety
/// `key` must be null, or point to `key_size` bytes.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn pelton_topic_peek(
    topic: Option<&pelton_topic>,
    subscription: Text,
    key: *const c_void,
    key_size: usize,
    from: Text,
    count: u32,
    json: StringOut,
    error: ErrorOut,
) -> pelton_status {
    call(error, || {
        // SAFETY: the caller vouches for the bytes.
        let key = unsafe { optional_bytes(key, key_size, "key") }?;
        list(Topic::peek, (topic, subscription), key, (from, count), json)
    })
}

/// Returns the jobs that the arguments `key` and `position` select.
pub(crate) fn select<'a>(
    key: Option<&'a [u8]>,
    position: Option<&pelton_position>,
) -> Result<Jobs<'a>, Failure> {
    match (key, position) {
        (None, None) => Ok(Jobs::All),
        (Some(key), None) => Ok(Jobs::Key(key)),
        (None, Some(position)) => Ok(Jobs::At(position.into())),
        (Some(_), Some(_)) => Err(Failure::invalid(format_args!(
            "give either `key` or `position`"
        ))),
    }
}

/// Returns a page of `Topic::peek` or `Topic::peek_dead_letters` as JSON.
pub(crate) fn list(
    peek: impl FnOnce(&Topic, &str, Jobs<'_>, Option<PageStart>, usize) -> pelton::Result<Page>,
    (topic, subscription): (Option<&pelton_topic>, Text),
    key: Option<&[u8]>,
    (from, count): (Text, u32),
    json: StringOut,
) -> Result<(), Failure> {
    let topic = &required(topic, "topic")?.0;
    let (name, out) = (subscription.utf8("subscription")?, required(json, "json")?);
    let from = (from.optional_utf8("from")?).map(|it| options::parse("from", it, parse_start));
    let jobs = select(key, None)?;
    let page = peek(topic, name, jobs, from.transpose()?, count as usize)?;
    let page = json!({"messages": page.messages, "next": page.next.map(format_start)});
    give(Some(out), "json", page)
}

/// Dead letters can be in several topics. All but the first of those have their number after an `@`.
fn format_start(start: PageStart) -> String {
    let (position, index) = (start.position.unwrap_or_default(), start.index);
    match start.partition {
        0 => format!("{position}:{index}"),
        number => format!("{position}:{index}@{number}"),
    }
}

fn parse_start(text: &str) -> Parsed<PageStart> {
    let parse = || {
        let (place, number) = text.split_once('@').unwrap_or((text, "0"));
        let (position, index) = place.rsplit_once(':')?;
        Some(PageStart {
            partition: number.parse().ok()?,
            position: Some(position.parse().ok()?),
            index: index.parse().ok()?,
        })
    };
    parse().ok_or_else(|| "the `next` of a page".to_owned())
}
