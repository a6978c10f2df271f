//! Registry of the available MQTT 5 enhanced authentication methods, looked up by name.

use super::bounded;
use super::method::{Method, Refusal, Step};

#[derive(Default)]
pub(super) struct Methods {
    methods: Vec<Box<dyn Method>>,
}

impl Methods {
    /// # Panics
    /// If a method with the same name is already registered.
    pub(super) fn add(&mut self, method: impl Method + 'static) {
        let name = method.name();
        assert!(
            self.find(name).is_none(),
            "duplicate authentication method {name}"
        );
        self.methods.push(Box::new(method));
    }

    /// Runs the first step of the method called `name`, with limits on data size and step count.
    ///
    /// `initial_data` is the client's Authentication Data. `nonce` is for the server's challenge,
    /// and must be fresh, unpredictable, printable and free of commas.
    pub(super) fn begin(&self, name: &str, initial_data: &[u8], nonce: &str) -> Step {
        match self.find(name) {
            Some(method) => bounded::first_step(initial_data, |initial_data| {
                method.begin(initial_data, nonce)
            }),
            None => Step::Refused(Refusal::UnknownMethod),
        }
    }

    fn find(&self, name: &str) -> Option<&dyn Method> {
        let mut methods = self.methods.iter().map(|method| method.as_ref());
        methods.find(|method| method.name() == name)
    }
}
