//! A non-member's requests to an inviting member: admission, invitation lookup and the steps of the key exchange.

use skein_node::joining::fuzz;

use super::Target;

/// Requests of the admission protocol. A sender without the code must never get the token.
pub(super) struct Door(fuzz::Door);

impl Door {
    pub(super) fn new() -> Self {
        Door(fuzz::Door::default())
    }
}

impl Target for Door {
    fn name(&self) -> &'static str {
        "admission"
    }

    fn seeds(&self) -> Vec<Vec<u8>> {
        fuzz::Door::seeds()
    }

    fn execute(&mut self, input: &[u8]) -> String {
        self.0.hear(input).into()
    }

    fn begin_again(&mut self) {
        self.0 = fuzz::Door::default();
    }
}
