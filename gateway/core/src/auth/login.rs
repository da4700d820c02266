//! The login of whoever starts a member on a terminal: a key of this gateway alone, for a browser on the same machine.
//!
//! It is made at each start, and is in no trust list. Who can read that terminal can end the process, too.

use std::{sync::Arc, time::Duration};

use http::HeaderMap;
use lineside_certs::WholeApiKey;
use lineside_wire::{ApiKey, NAMED_METHODS};

use super::{Origin, seconds};
use crate::shared::Shared;

/// How long it can be used: long enough to set a cluster up, too short to be forgotten in the history of a browser.
pub const LOGIN_LIFETIME: Duration = Duration::from_secs(15 * 60);

impl Shared {
    /// Makes the login, for the next quarter of an hour. Only the first one counts.
    pub fn make_login(&self) -> WholeApiKey {
        let key = WholeApiKey::random();
        let methods = ["*"].iter().chain(&NAMED_METHODS).map(|method| (*method).to_owned()).collect();
        let known = ApiKey {
            id: key.id().0.into(),
            hash: key.hash().into(),
            name: "the login of this start".to_owned(),
            models: vec!["*".to_owned()],
            methods,
            expires: Some(seconds(self.clock.now() + LOGIN_LIFETIME)),
            rate: None,
            burst: None,
        };
        let _the_first_stays = self.login.set(Arc::new(known));
        key
    }

    /// The login, if a text is it, its time is not over, and it comes from this machine.
    pub(super) fn find_login(
        &self,
        text: &[u8],
        origin: &Origin,
        headers: &HeaderMap,
    ) -> Option<Arc<ApiKey>> {
        let login = self.login.get().filter(|login| !login.is_over(seconds(self.clock.now())))?;
        let shown: WholeApiKey = std::str::from_utf8(text).ok()?.parse().ok()?;
        (self.is_from_here(origin.address, headers) && shown.is(login)).then(|| Arc::clone(login))
    }

    /// Whether a key that a caller came with is the login, and its time is not over.
    pub(super) fn is_login(&self, key: &ApiKey) -> bool {
        let login = self.login.get().filter(|login| !login.is_over(seconds(self.clock.now())));
        login.is_some_and(|login| login.hash == key.hash)
    }
}
