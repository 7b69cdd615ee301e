//! Runs the [`Frontend`] of a shard and isolates its panics.

use std::io;

use pelton_broker::storage::Encoding;
use pelton_broker::{Letter, Letters, Now, Properties, REAL_TOPIC_PROPERTY};
use pelton_ordered::OrderedMap;
use pelton_wire::{Entry, MessageMetadata, encode_entry};

use crate::event_loop::idle::Parker;
use crate::port::{Frontend, FrontendFactory, catch_panic};

/// The installed frontend, if any. One that panics is dropped, which closes its sockets.
pub(crate) struct FrontendHost {
    frontend: Option<Box<dyn Frontend>>,
    /// True for the engine of a server, which starts before its frontends and stops after them.
    is_expected: bool,
    /// The dead letters whose schemas it is importing, by token.
    letters: OrderedMap<u64, Box<Letters>>,
}

#[derive(Debug, thiserror::Error)]
#[error("the frontend panicked and was removed")]
pub(crate) struct FrontendPanicked;

impl FrontendHost {
    pub(crate) fn new(is_expected: bool) -> FrontendHost {
        FrontendHost {
            frontend: None,
            is_expected,
            letters: OrderedMap::new(),
        }
    }

    /// Builds a frontend and replaces the current one with it.
    pub(crate) fn install(&mut self, factory: FrontendFactory, parker: &Parker) -> io::Result<()> {
        let frontend = self.frontend.insert(factory.build(parker.sockets()?)?);
        for (&token, letter) in &self.letters {
            import_schema(frontend.as_mut(), token, letter);
        }
        Ok(())
    }

    #[inline(always)]
    pub(crate) fn is_installed(&self) -> bool {
        self.frontend.is_some()
    }

    /// Lets the frontend read its ready sockets. Returns the number of items it processed.
    #[inline]
    pub(crate) fn poll(&mut self, parker: &mut Parker, now: Now) -> Result<u32, FrontendPanicked> {
        self.call(|frontend| frontend.poll(parker.ready(), now))
    }

    /// Lets the frontend write its output. Returns the number of items it processed.
    #[inline]
    pub(crate) fn flush(&mut self, now: Now) -> Result<u32, FrontendPanicked> {
        let items = self.call(|frontend| frontend.flush(now))?;
        self.frontend.take_if(|frontend| frontend.is_finished());
        Ok(items)
    }

    #[inline(always)]
    pub(crate) fn has_work(&self, parker: &Parker) -> bool {
        self.frontend
            .as_ref()
            .is_some_and(|frontend| parker.any_ready() || frontend.has_work())
    }

    #[inline(always)]
    pub(crate) fn next_deadline_ns(&self) -> Option<u64> {
        self.frontend.as_ref()?.next_deadline_ns()
    }

    /// Keeps dead letters until their topic has the schema that they share, or returns them if they need not wait.
    pub(crate) fn hold_letter(
        &mut self,
        token: u64,
        letters: Box<Letters>,
    ) -> Option<Box<Letters>> {
        let has_schemas = self.is_expected || self.is_installed();
        if !has_schemas || schema_version(&letters.all[0]).is_none() {
            return Some(letters);
        }
        if let Some(frontend) = &mut self.frontend {
            import_schema(frontend.as_mut(), token, &letters);
        }
        self.letters.insert(token, letters);
        None
    }

    #[inline(always)]
    pub(crate) fn holds_letters(&self) -> bool {
        !self.letters.is_empty()
    }

    /// Removes held letters that can be stored now, or whose import has failed.
    pub(crate) fn next_letter(&mut self) -> Option<(u64, Result<Box<Letters>, String>)> {
        let Some(frontend) = &mut self.frontend else {
            let (token, _) = self.letters.pop_first()?;
            return Some((token, Err("the server has stopped".to_owned())));
        };
        let (token, imported) = frontend.next_imported()?;
        let mut letters = self.letters.remove(&token)?;
        if let Ok(Some(version)) = imported {
            (letters.all.iter_mut()).for_each(|it| set_schema_version(it, version));
        }
        Some((token, imported.map(|_| letters)))
    }

    #[inline]
    fn call(&mut self, f: impl FnOnce(&mut dyn Frontend) -> u32) -> Result<u32, FrontendPanicked> {
        let Some(frontend) = &mut self.frontend else {
            return Ok(0);
        };
        catch_panic(|| f(frontend.as_mut())).ok_or_else(|| {
            self.frontend = None;
            FrontendPanicked
        })
    }
}

fn import_schema(frontend: &mut dyn Frontend, token: u64, letters: &Letters) {
    let letter = &letters.all[0];
    let origin = Properties::of(&letter.properties).get(REAL_TOPIC_PROPERTY);
    let version = schema_version(letter).expect("a held letter has a schema");
    frontend.import_schema(token, origin.unwrap_or_default(), version, &letters.topic);
}

/// Returns the version of the schema with which a client wrote a letter, on its original topic.
pub(crate) fn schema_version(letter: &Letter) -> Option<u64> {
    let entry =
        (letter.encoding == Encoding::Pulsar).then(|| Entry::decode_trusted(&letter.body))?;
    let version = entry.ok()?.metadata.schema_version?;
    Some(u64::from_be_bytes(version.try_into().ok()?))
}

/// Replaces the [`schema_version`] of a letter that has one.
fn set_schema_version(letter: &mut Letter, version: u64) {
    let Ok(entry) = Entry::decode_trusted(&letter.body) else {
        return;
    };
    let (version, mut body) = (version.to_be_bytes(), Vec::new());
    let metadata = MessageMetadata {
        schema_version: Some(&version),
        ..entry.metadata
    };
    encode_entry(&metadata, &mut body, |out| {
        out.extend_from_slice(entry.payload)
    });
    letter.body = body;
}
