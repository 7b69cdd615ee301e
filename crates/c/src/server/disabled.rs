//! A build without the feature `server`, in which no server can exist.

use pelton::Engine;

use crate::arguments::Pairs;
use crate::error::{Failure, Outcome};
use crate::status::pelton_status::PELTON_UNSUPPORTED;

#[derive(Debug)]
pub(super) enum Running {}

impl Running {
    pub(super) fn start(_: &Engine, _: Pairs) -> Outcome<Running> {
        let text = "this libpelton has no server; build it with -DPELTON_SERVER=ON";
        Err(Failure::new(PELTON_UNSUPPORTED, text))
    }

    pub(super) fn address(&self, _: &str) -> Outcome<String> {
        match *self {}
    }

    pub(super) fn reload(&self) -> Outcome {
        match *self {}
    }
}
