//! How a consumer finds its next entry or message, and asks the shard for more.

pub(super) mod by_message;
pub(super) mod convert;
mod deadlines;
mod each;
pub(super) mod follower;
pub(super) mod key_check;
pub(super) mod pacer;
pub(super) mod round_robin;
pub(super) mod screen;
pub(super) mod stop_link;
pub(super) mod take;
pub(super) mod ticket;
pub(super) mod window;
