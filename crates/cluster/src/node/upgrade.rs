//! Raises the format of a running cluster. An operator asks for it, because there is no way back.

use std::sync::Arc;

use crate::error::{Error, Result};
use crate::membership::session::Session;
use crate::membership::view::{FORMAT, SETTINGS_KEY, to_json};

pub(crate) async fn upgrade(session: Arc<Session>) -> Result<()> {
    loop {
        session.leases.refresh().await?;
        let (mut settings, revision) = session.view.borrow().settings().ok_or(Error::Closed)?;
        if settings.format >= FORMAT {
            return Ok(());
        }
        if let Some((node, version)) = session.view.borrow().outdated_node() {
            return Err(Error::Options(format!(
                "node {node:?} runs version {version}; upgrade it first, or if it was killed, wait a minute"
            )));
        }
        settings.format = FORMAT;
        let record = to_json(&settings);
        session
            .leases
            .update(SETTINGS_KEY, record, revision)
            .await?;
    }
}
