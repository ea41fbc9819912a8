//! Authenticated encryption of data at rest, with AES-256-GCM and HKDF-SHA256 from `ring`.
//!
//! Each message has its own AES key, derived from a random salt that is stored with it. No counter
//! has to survive a crash or a restored backup, and random salts of 128 bits do not limit the
//! number of messages as random GCM nonces would. The format is in `docs/reference/formats.md`.
#![warn(missing_docs)]

use std::fmt;

use ring::aead::{AES_256_GCM, Aad, LessSafeKey, NONCE_LEN, Nonce, Tag, UnboundKey};
use ring::hkdf::{HKDF_SHA256, Prk};
use ring::rand::{SecureRandom, SystemRandom};

/// The size of a key.
pub const KEY_BYTES: usize = 32;
/// The size of the trailer after each ciphertext, which holds its salt and authentication tag.
pub const TRAILER_BYTES: usize = SALT_BYTES + 16;
const SALT_BYTES: usize = 16;
const WRAP_CONTEXT: &[u8] = b"data key";

/// A data key, encrypted with a master key.
pub type WrappedKey = [u8; KEY_BYTES + TRAILER_BYTES];

/// A master key or a data key.
#[derive(Clone)]
pub struct Key {
    bytes: [u8; KEY_BYTES],
    prk: Prk,
}

impl Key {
    /// Creates a key from `bytes`, which must be uniformly random.
    #[must_use]
    pub fn new(bytes: [u8; KEY_BYTES]) -> Self {
        let prk = Prk::new_less_safe(HKDF_SHA256, &bytes);
        Self { bytes, prk }
    }

    /// A new random key.
    #[must_use]
    pub fn generate() -> Self {
        Self::new(random())
    }

    /// Returns the secret bytes of the key.
    #[must_use]
    pub fn as_bytes(&self) -> &[u8; KEY_BYTES] {
        &self.bytes
    }

    /// Encrypts all but the last [`TRAILER_BYTES`] of `message`, and writes the trailer there.
    /// `context` is authenticated, but not stored.
    ///
    /// # Panics
    /// `message` is shorter than a trailer, or longer than 64 GiB.
    pub fn seal_in_place(&self, context: &[u8], message: &mut [u8]) {
        let (text, trailer) = message.split_at_mut(message.len() - TRAILER_BYTES);
        let salt: [u8; SALT_BYTES] = random();
        let tag = self
            .message_key(&salt)
            .seal_in_place_separate_tag(only_nonce(), Aad::from(context), text)
            .expect("a message within the length limit of AES-GCM");
        trailer[..SALT_BYTES].copy_from_slice(&salt);
        trailer[SALT_BYTES..].copy_from_slice(tag.as_ref());
    }

    /// Decrypts a sealed message and returns its plaintext. Returns `None` if the message was
    /// changed, or was sealed with a different key or context.
    #[must_use]
    pub fn open_in_place<'a>(&self, context: &[u8], message: &'a mut [u8]) -> Option<&'a [u8]> {
        let (text, trailer) = message.split_at_mut(message.len().checked_sub(TRAILER_BYTES)?);
        let (salt, tag) = trailer.split_at(SALT_BYTES);
        let (tag, aad) = (Tag::try_from(tag).ok()?, Aad::from(context));
        let key = self.message_key(salt);
        let opened = key.open_in_place_separate_tag(only_nonce(), aad, tag, text, 0..);
        opened.ok().map(|plaintext| &*plaintext)
    }

    /// Like [`Key::seal_in_place`], into a new buffer.
    #[must_use]
    pub fn seal(&self, context: &[u8], plaintext: &[u8]) -> Vec<u8> {
        let mut message = [plaintext, &[0; TRAILER_BYTES]].concat();
        self.seal_in_place(context, &mut message);
        message
    }

    /// Like [`Key::open_in_place`], into a new buffer.
    #[must_use]
    pub fn open(&self, context: &[u8], message: &[u8]) -> Option<Vec<u8>> {
        let mut message = message.to_vec();
        let length = self.open_in_place(context, &mut message)?.len();
        message.truncate(length);
        Some(message)
    }

    /// Encrypts a data key with this master key.
    #[must_use]
    pub fn wrap_key(&self, data_key: &Self) -> WrappedKey {
        let mut wrapped = [0; KEY_BYTES + TRAILER_BYTES];
        wrapped[..KEY_BYTES].copy_from_slice(&data_key.bytes);
        self.seal_in_place(WRAP_CONTEXT, &mut wrapped);
        wrapped
    }

    /// Returns the data key, or `None` if another master key wrapped it.
    #[must_use]
    pub fn unwrap_key(&self, wrapped: &[u8]) -> Option<Self> {
        let bytes = self.open(WRAP_CONTEXT, wrapped)?.try_into().ok()?;
        Some(Self::new(bytes))
    }

    /// Returns a pseudorandom mask that hides a fixed-size field which has no room for a trailer. A
    /// `context` must not be used for two different values.
    #[must_use]
    pub fn mask(&self, context: &[u8]) -> [u8; 32] {
        let mut mask = [0; 32];
        self.prk
            .expand(&[b"mask", context], HKDF_SHA256)
            .and_then(|material| material.fill(&mut mask))
            .expect("one block of HKDF output");
        mask
    }

    fn message_key(&self, salt: &[u8]) -> LessSafeKey {
        let info = [b"seal", salt];
        let material = self.prk.expand(&info, &AES_256_GCM);
        LessSafeKey::new(UnboundKey::from(
            material.expect("one block of HKDF output"),
        ))
    }
}

impl PartialEq for Key {
    fn eq(&self, other: &Self) -> bool {
        self.bytes == other.bytes
    }
}

impl Eq for Key {}

impl fmt::Debug for Key {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("Key(hidden)")
    }
}

/// A message key encrypts only one message, so its nonce can be constant.
fn only_nonce() -> Nonce {
    Nonce::assume_unique_for_key([0; NONCE_LEN])
}

fn random<const N: usize>() -> [u8; N] {
    let mut bytes = [0; N];
    let filled = SystemRandom::new().fill(&mut bytes);
    filled.expect("the kernel's random number generator works");
    bytes
}
