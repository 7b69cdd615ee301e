//! With default options, an accepted message is handled in the promised order, or a call fails.

mod batches;
mod delays;
mod gaps;
mod jobs;
mod keeping;
mod keyless;
mod letters;
mod margin;
mod old_metadata;
mod options;
mod retries;
mod sends;
mod shutdown;
