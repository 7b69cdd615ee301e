//! Replaces the spelling of a topic's name in a request by the one that this shard knows, so that
//! nothing behind it has to compare anything but strings. See [`crate::names`].

use pelton_broker::Request;

use crate::mesh::message::Redirected;
use crate::port::Control;
use crate::turn::Shard;

impl Shard {
    pub(super) fn respell_item(&self, item: &mut Redirected) {
        match item {
            Redirected::Control(item) => self.respell_control(&mut item.control),
            Redirected::DeadLetter { letters, .. } => self.respell(&mut letters.topic),
            Redirected::Data(_) => {}
        }
    }

    pub(super) fn respell_control(&self, control: &mut Control) {
        match control {
            Control::Request {
                request: Request::Named(name, _),
                ..
            } => self.respell(name),
            Control::Move(request) => self.respell(&mut request.topic),
            _ => {}
        }
    }

    #[inline(never)]
    fn respell(&self, name: &mut String) {
        let is_known = |name: &String| {
            self.broker.has_topic(name) || self.migrations.locations().has_seen(name)
        };
        if !is_known(name)
            && let Some(known) = self.routes.aliases(name).into_iter().find(is_known)
        {
            *name = known;
        }
    }
}
