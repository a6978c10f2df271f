//! Decodes and computes each supported kind of hash.

use std::num::NonZeroU32;
use std::ops::RangeInclusive;

use ::pbkdf2::pbkdf2_hmac;
use argon2::Argon2;
use data_encoding::{BASE64, BASE64_NOPAD, Encoding};
use md5::{Digest as _, Md5};
use parking_lot::{Condvar, Mutex};
use quorate_model::limits::MAX_PASSWORD_HASH_BYTES;
use ring::{digest, pbkdf2};
use sha2::Sha224;
use thiserror::Error;

use super::keys::{Digest, ITERATIONS, ScramKeys, is_equal};

/// The cost limits keep one check within a few seconds of CPU time.
const MAX_ITERATIONS: u32 = 2_000_000;
const BCRYPT_COST: RangeInclusive<u32> = 4..=15;
const ARGON2_PASSES: RangeInclusive<u32> = 1..=10;
const ARGON2_LANES: RangeInclusive<u32> = 1..=16;
/// The memory for one Argon2 hash, and also for all that are computed at the same time.
const ARGON2_MEMORY_KIB: u32 = 256 * 1024;
/// The length of a derived key. With a shorter one, wrong passwords could match.
const KEY_BYTES: RangeInclusive<usize> = 8..=128;

static ARGON2_FREE_KIB: Mutex<u32> = Mutex::new(ARGON2_MEMORY_KIB);
static ARGON2_FREED: Condvar = Condvar::new();

/// Why text is not a usable password hash. No message quotes the text.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
pub enum HashError {
    #[error(
        "the password hash has an unknown format; `quorate config hash-password` prints a valid one"
    )]
    UnknownFormat,
    #[error("the password hash is longer than {MAX_PASSWORD_HASH_BYTES} bytes")]
    TooLong,
    #[error("the {0} of the password hash is not valid base64")]
    Base64(&'static str),
    #[error("the {0} of the password hash has the wrong length")]
    Length(&'static str),
    #[error("the {field} of the password hash must be a number from {min} to {max}")]
    Cost {
        field: &'static str,
        min: u32,
        max: u32,
    },
}

pub(super) enum Hash<'a> {
    Scram(ScramKeys),
    /// One round over the password and the salt.
    Salted {
        name: &'static str,
        /// `None` is MD5, which ring lacks.
        algorithm: Option<&'static digest::Algorithm>,
        is_salt_first: bool,
        salt: Vec<u8>,
        expected: Vec<u8>,
    },
    Pbkdf2 {
        name: &'static str,
        prf: Prf,
        iterations: NonZeroU32,
        salt: Vec<u8>,
        expected: Vec<u8>,
    },
    Argon2 {
        params: argon2::Params,
        salt: Vec<u8>,
        expected: Vec<u8>,
    },
    Bcrypt(&'a str),
}

/// The pseudorandom function of PBKDF2.
#[derive(Clone, Copy)]
pub(super) enum Prf {
    Ring(pbkdf2::Algorithm),
    HmacMd5,
    HmacSha224,
}

impl<'a> Hash<'a> {
    pub(super) fn parse(text: &'a str) -> Result<Self, HashError> {
        if text.len() > MAX_PASSWORD_HASH_BYTES {
            return Err(HashError::TooLong);
        }
        let fields: Vec<&str> = text.split('$').collect();
        match fields[..] {
            ["", "scram-sha-256", count, salt, stored_key, server_key] => {
                Ok(Self::Scram(ScramKeys {
                    iterations: iterations(count, ITERATIONS.get())?,
                    salt: decode("salt", &BASE64, salt, 8..=64)?,
                    stored_key: scram_key("stored key", stored_key)?,
                    server_key: scram_key("server key", server_key)?,
                }))
            }
            ["", "6", salt, expected] => Self::salted("sha512", false, salt, expected),
            ["", "digest", name, "prefix", salt, expected] => {
                Self::salted(name, true, salt, expected)
            }
            ["", "digest", name, "suffix", salt, expected] => {
                Self::salted(name, false, salt, expected)
            }
            ["", "7", count, salt, key] => Self::pbkdf2("sha512", count, salt, key, 64..=64),
            ["", "pbkdf2", mac, count, salt, key] => Self::pbkdf2(mac, count, salt, key, KEY_BYTES),
            ["", "argon2id", "v=19", params, salt, key] => Self::argon2(params, salt, key),
            ["", "2a" | "2b" | "2y", cost, _] => {
                number("cost", cost, BCRYPT_COST)?;
                let parts = text.parse::<bcrypt::HashParts>();
                parts.map_err(|_| HashError::UnknownFormat)?;
                Ok(Self::Bcrypt(text))
            }
            _ => Err(HashError::UnknownFormat),
        }
    }

    fn salted(
        name: &str,
        is_salt_first: bool,
        salt: &str,
        expected: &str,
    ) -> Result<Self, HashError> {
        let (name, algorithm, bytes) = match name {
            "md5" => ("md5", None, 16),
            "sha1" => ("sha1", Some(&digest::SHA1_FOR_LEGACY_USE_ONLY), 20),
            "sha256" => ("sha256", Some(&digest::SHA256), 32),
            "sha512" => ("sha512", Some(&digest::SHA512), 64),
            _ => return Err(HashError::UnknownFormat),
        };
        Ok(Self::Salted {
            name,
            algorithm,
            is_salt_first,
            salt: decode("salt", &BASE64, salt, 0..=MAX_PASSWORD_HASH_BYTES)?,
            expected: decode("digest", &BASE64, expected, bytes..=bytes)?,
        })
    }

    fn pbkdf2(
        mac: &str,
        count: &str,
        salt: &str,
        key: &str,
        key_bytes: RangeInclusive<usize>,
    ) -> Result<Self, HashError> {
        let (name, prf) = match mac {
            "md5" => ("pbkdf2-md5", Prf::HmacMd5),
            "sha224" => ("pbkdf2-sha224", Prf::HmacSha224),
            "sha1" => ("pbkdf2-sha1", Prf::Ring(pbkdf2::PBKDF2_HMAC_SHA1)),
            "sha256" => ("pbkdf2-sha256", Prf::Ring(pbkdf2::PBKDF2_HMAC_SHA256)),
            "sha384" => ("pbkdf2-sha384", Prf::Ring(pbkdf2::PBKDF2_HMAC_SHA384)),
            "sha512" => ("pbkdf2-sha512", Prf::Ring(pbkdf2::PBKDF2_HMAC_SHA512)),
            _ => return Err(HashError::UnknownFormat),
        };
        Ok(Self::Pbkdf2 {
            name,
            prf,
            iterations: iterations(count, 1)?,
            salt: decode("salt", &BASE64, salt, 0..=MAX_PASSWORD_HASH_BYTES)?,
            expected: decode("digest", &BASE64, key, key_bytes)?,
        })
    }

    fn argon2(params: &str, salt: &str, key: &str) -> Result<Self, HashError> {
        let params: Vec<&str> = params.split([',', '=']).collect();
        let ["m", memory, "t", passes, "p", lanes] = params[..] else {
            return Err(HashError::UnknownFormat);
        };
        let params = argon2::Params::new(
            number("memory in KiB", memory, 8..=ARGON2_MEMORY_KIB)?,
            number("pass count", passes, ARGON2_PASSES)?,
            number("lane count", lanes, ARGON2_LANES)?,
            None,
        );
        Ok(Self::Argon2 {
            params: params.map_err(|_| HashError::UnknownFormat)?,
            salt: decode("salt", &BASE64_NOPAD, salt, 8..=MAX_PASSWORD_HASH_BYTES)?,
            expected: decode("digest", &BASE64_NOPAD, key, KEY_BYTES)?,
        })
    }

    pub(super) const fn name(&self) -> &'static str {
        match *self {
            Self::Scram(_) => "scram-sha-256",
            Self::Salted { name, .. } | Self::Pbkdf2 { name, .. } => name,
            Self::Argon2 { .. } => "argon2id",
            Self::Bcrypt(_) => "bcrypt",
        }
    }

    /// Every comparison takes constant time.
    pub(super) fn verify(self, password: &[u8]) -> bool {
        match self {
            Self::Scram(keys) => keys.verify_password(password),
            Self::Salted {
                algorithm,
                is_salt_first,
                salt,
                expected,
                ..
            } => {
                let input = if is_salt_first {
                    [salt.as_slice(), password].concat()
                } else {
                    [password, salt.as_slice()].concat()
                };
                match algorithm {
                    Some(sha) => is_equal(digest::digest(sha, &input).as_ref(), &expected),
                    None => is_equal(&Md5::digest(&input), &expected),
                }
            }
            Self::Pbkdf2 {
                prf,
                iterations,
                salt,
                expected,
                ..
            } => {
                let mut key = vec![0; expected.len()];
                prf.derive(iterations, &salt, password, &mut key);
                is_equal(&key, &expected)
            }
            Self::Argon2 {
                params,
                salt,
                expected,
            } => verify_argon2(params, password, &salt, &expected),
            Self::Bcrypt(text) => bcrypt::verify(password, text).unwrap_or(false),
        }
    }
}

impl Prf {
    fn derive(self, iterations: NonZeroU32, salt: &[u8], password: &[u8], key: &mut [u8]) {
        match self {
            Self::Ring(algorithm) => pbkdf2::derive(algorithm, iterations, salt, password, key),
            Self::HmacMd5 => pbkdf2_hmac::<Md5>(password, salt, iterations.get(), key),
            Self::HmacSha224 => pbkdf2_hmac::<Sha224>(password, salt, iterations.get(), key),
        }
    }
}

/// Waits until the hashes in progress leave enough of the memory budget.
fn verify_argon2(params: argon2::Params, password: &[u8], salt: &[u8], expected: &[u8]) -> bool {
    let needed_kib = params.m_cost();
    let mut free_kib = ARGON2_FREE_KIB.lock();
    while *free_kib < needed_kib {
        ARGON2_FREED.wait(&mut free_kib);
    }
    *free_kib -= needed_kib;
    drop(free_kib);
    let mut actual = vec![0; expected.len()];
    let hasher = Argon2::new(argon2::Algorithm::Argon2id, argon2::Version::V0x13, params);
    let result = hasher.hash_password_into(password, salt, &mut actual);
    *ARGON2_FREE_KIB.lock() += needed_kib;
    ARGON2_FREED.notify_all();
    result.is_ok() && is_equal(&actual, expected)
}

fn decode(
    field: &'static str,
    encoding: &Encoding,
    text: &str,
    length: RangeInclusive<usize>,
) -> Result<Vec<u8>, HashError> {
    match encoding.decode(text.as_bytes()) {
        Ok(bytes) if length.contains(&bytes.len()) => Ok(bytes),
        Ok(_) => Err(HashError::Length(field)),
        Err(_) => Err(HashError::Base64(field)),
    }
}

fn scram_key(field: &'static str, text: &str) -> Result<Digest, HashError> {
    let bytes = decode(field, &BASE64, text, KEY_BYTES)?;
    bytes.try_into().map_err(|_| HashError::Length(field))
}

fn number(field: &'static str, text: &str, range: RangeInclusive<u32>) -> Result<u32, HashError> {
    let min = *range.start();
    let max = *range.end();
    let number = text.parse().ok().filter(|number| range.contains(number));
    number.ok_or(HashError::Cost { field, min, max })
}

fn iterations(text: &str, min: u32) -> Result<NonZeroU32, HashError> {
    let count = number("iteration count", text, min..=MAX_ITERATIONS)?;
    NonZeroU32::new(count).ok_or(HashError::UnknownFormat)
}
