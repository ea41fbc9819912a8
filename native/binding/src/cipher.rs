//! Keys for encryption at rest.

use holdfast_cipher::Key;
use pyo3::prelude::*;

use crate::errors::exactly;

/// A master key or a data key.
#[pyclass(module = "holdfast_native", frozen)]
pub struct EncryptionKey(pub(crate) Key);

#[pymethods]
impl EncryptionKey {
    #[new]
    fn new(secret: &[u8]) -> PyResult<Self> {
        Ok(Self(Key::new(exactly("the key", secret)?)))
    }

    #[getter]
    fn secret(&self) -> &[u8] {
        self.0.as_bytes()
    }

    fn seal(&self, context: &[u8], plaintext: &[u8]) -> Vec<u8> {
        self.0.seal(context, plaintext)
    }

    fn open(&self, context: &[u8], message: &[u8]) -> Option<Vec<u8>> {
        self.0.open(context, message)
    }

    fn wrap(&self, data_key: &Self) -> Vec<u8> {
        self.0.wrap_key(&data_key.0).to_vec()
    }

    fn unwrap(&self, wrapped: &[u8]) -> Option<Self> {
        self.0.unwrap_key(wrapped).map(Self)
    }
}

pub(crate) fn keys_of(keys: Option<Vec<PyRef<'_, EncryptionKey>>>) -> Vec<Key> {
    keys.into_iter()
        .flatten()
        .map(|key| key.0.clone())
        .collect()
}
