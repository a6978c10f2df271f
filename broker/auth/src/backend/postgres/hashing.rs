//! Converts the hash and the salt in an EMQX table to a [`PasswordHash`].

use data_encoding::HEXLOWER_PERMISSIVE;
use quorate_conf::{HashAlgorithm, Pbkdf2Mac, PostgresAuthConfig, SaltPosition};
use quorate_model::access::PasswordHash;
use ring::digest::{SHA256, digest};

use crate::error::SetupError;
use crate::password::{self, HashError};

const WRONG_ALGORITHM: &str = "password_hash does not have the form of auth.postgres.algorithm";

#[derive(Clone, Copy)]
pub(super) enum Hashing {
    Plain(SaltPosition),
    Digest(&'static str, SaltPosition),
    Pbkdf2 { mac: &'static str, iterations: u32 },
    Bcrypt,
}

impl Hashing {
    pub(super) fn new(config: &PostgresAuthConfig) -> Result<Self, SetupError> {
        let hashing = Self::from_keys(config);
        hashing.ok_or_else(|| SetupError::new("auth.postgres.algorithm", "it lacks a parameter"))
    }

    fn from_keys(config: &PostgresAuthConfig) -> Option<Self> {
        let position = config.salt_position;
        Some(match config.algorithm? {
            HashAlgorithm::Plain => Self::Plain(position?),
            HashAlgorithm::Md5 => Self::Digest("md5", position?),
            HashAlgorithm::Sha1 => Self::Digest("sha1", position?),
            HashAlgorithm::Sha256 => Self::Digest("sha256", position?),
            HashAlgorithm::Sha512 => Self::Digest("sha512", position?),
            HashAlgorithm::Bcrypt => Self::Bcrypt,
            HashAlgorithm::Pbkdf2 => Self::Pbkdf2 {
                mac: match config.mac? {
                    Pbkdf2Mac::Sha1 => "sha1",
                    mac => mac.as_str(),
                },
                iterations: config.iterations?,
            },
        })
    }

    /// The salt is hashed as text, although it often looks like hex.
    pub(super) fn convert(self, hash: &str, salt: &str) -> Result<PasswordHash, &'static str> {
        let decoded = || {
            let bytes = HEXLOWER_PERMISSIVE.decode(hash.as_bytes());
            bytes.map_err(|_| WRONG_ALGORITHM)
        };
        let encoded = match self {
            // Comparing digests takes the same time, whatever the length of the password.
            Self::Plain(position) => {
                let expected = digest(&SHA256, hash.as_bytes());
                password::encode_digest("sha256", position, salt, expected.as_ref())
            }
            Self::Digest(name, position) => {
                password::encode_digest(name, position, salt, &decoded()?)
            }
            Self::Pbkdf2 { mac, iterations } => {
                password::encode_pbkdf2(mac, iterations, salt, &decoded()?)
            }
            Self::Bcrypt if hash.starts_with("$2") => hash.to_owned(),
            Self::Bcrypt => return Err(WRONG_ALGORITHM),
        };
        password::parse(&encoded).map_err(|error| match error {
            HashError::Cost { .. } => "the cost of password_hash is out of range",
            HashError::TooLong => "password_hash and salt are too long",
            _ => WRONG_ALGORITHM,
        })
    }
}
