//! Limits the signatures that one verification of a chain checks, and remembers their results.
//!
//! webpki checks every signature of every candidate path, up to 100 in all, and any host can send
//! forged CAs that make as many candidates. It therefore gets wrappers of the real algorithms.

use std::collections::BTreeMap;
use std::mem;
use std::sync::atomic::{AtomicBool, Ordering};

use parking_lot::Mutex;
use ring::digest::{Context, SHA256};
use rustls_pki_types::{AlgorithmIdentifier, InvalidSignature, SignatureVerificationAlgorithm};

/// A result is forgotten after one to two times this many others.
const RESULTS_PER_GENERATION: usize = 1_024;

/// The hash of an algorithm, a key, a message and a signature.
type CheckId = [u8; 32];
/// Whether each signature is valid.
type Results = BTreeMap<CheckId, bool>;

/// Recent results. They spare the signatures of a fleet's CAs, and those of a chain that is
/// verified again at the end of its handshake. No verdict depends on what is remembered.
#[derive(Debug, Default)]
pub(super) struct SignatureCache(Mutex<Generations>);

#[derive(Debug, Default)]
struct Generations {
    current: Results,
    previous: Results,
}

/// The signatures of one verification.
#[derive(Debug)]
pub(super) struct SignatureBudget<'a> {
    cache: &'a SignatureCache,
    limit: usize,
    /// Has at most `limit` entries.
    checked: Mutex<Results>,
    is_exceeded: AtomicBool,
}

#[derive(Debug)]
struct Metered<'a> {
    algorithm: &'a dyn SignatureVerificationAlgorithm,
    budget: &'a SignatureBudget<'a>,
}

impl SignatureCache {
    /// The lock is not held during `check`.
    fn get_or_check(&self, id: CheckId, check: impl FnOnce() -> bool) -> bool {
        let known = self.0.lock().get(&id);
        let is_valid = known.unwrap_or_else(check);
        self.0.lock().insert(id, is_valid);
        is_valid
    }
}

impl Generations {
    fn get(&self, id: &CheckId) -> Option<bool> {
        let result = self.current.get(id).or_else(|| self.previous.get(id));
        result.copied()
    }

    fn insert(&mut self, id: CheckId, is_valid: bool) {
        if self.current.len() >= RESULTS_PER_GENERATION {
            self.previous = mem::take(&mut self.current);
        }
        self.current.insert(id, is_valid);
    }
}

impl<'a> SignatureBudget<'a> {
    /// Allows `limit` different signatures. Any further one is taken for invalid.
    pub(super) fn new(cache: &'a SignatureCache, limit: usize) -> Self {
        Self {
            cache,
            limit,
            checked: Mutex::default(),
            is_exceeded: AtomicBool::new(false),
        }
    }

    /// Calls `verify` with stand-ins for `algorithms` that keep to this budget.
    pub(super) fn run<R>(
        &self,
        algorithms: &[&dyn SignatureVerificationAlgorithm],
        verify: impl FnOnce(&[&dyn SignatureVerificationAlgorithm]) -> R,
    ) -> R {
        let mut wrappers = Vec::new();
        for &algorithm in algorithms {
            wrappers.push(Metered {
                algorithm,
                budget: self,
            });
        }
        let mut stand_ins: Vec<&dyn SignatureVerificationAlgorithm> = Vec::new();
        for wrapper in &wrappers {
            stand_ins.push(wrapper);
        }
        verify(&stand_ins)
    }

    pub(super) fn is_exceeded(&self) -> bool {
        self.is_exceeded.load(Ordering::Relaxed)
    }

    fn is_valid(&self, id: CheckId, check: impl FnOnce() -> bool) -> bool {
        let mut checked = self.checked.lock();
        if let Some(&is_valid) = checked.get(&id) {
            return is_valid;
        }
        if checked.len() >= self.limit {
            self.is_exceeded.store(true, Ordering::Relaxed);
            return false;
        }
        let is_valid = self.cache.get_or_check(id, check);
        checked.insert(id, is_valid);
        is_valid
    }
}

impl SignatureVerificationAlgorithm for Metered<'_> {
    fn verify_signature(
        &self,
        public_key: &[u8],
        message: &[u8],
        signature: &[u8],
    ) -> Result<(), InvalidSignature> {
        let algorithm = self.algorithm;
        let id = hash_parts(&[
            algorithm.public_key_alg_id().as_ref(),
            algorithm.signature_alg_id().as_ref(),
            public_key,
            message,
            signature,
        ]);
        let check = || {
            let result = algorithm.verify_signature(public_key, message, signature);
            result.is_ok()
        };
        if self.budget.is_valid(id, check) {
            Ok(())
        } else {
            Err(InvalidSignature)
        }
    }

    fn public_key_alg_id(&self) -> AlgorithmIdentifier {
        self.algorithm.public_key_alg_id()
    }

    fn signature_alg_id(&self) -> AlgorithmIdentifier {
        self.algorithm.signature_alg_id()
    }
}

/// A SHA-256 hash that also covers where each part ends.
pub(super) fn hash_parts(parts: &[&[u8]]) -> [u8; 32] {
    let mut context = Context::new(&SHA256);
    for part in parts {
        context.update(&(part.len() as u64).to_be_bytes());
        context.update(part);
    }
    let mut hash = [0; 32];
    hash.copy_from_slice(context.finish().as_ref());
    hash
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use super::*;

    #[test]
    fn signatures_are_checked_once_and_count_whether_or_not_they_are_remembered() {
        let cache = SignatureCache::default();
        let checks = Cell::new(0);
        for _ in 0..2 {
            let budget = SignatureBudget::new(&cache, 2);
            let results = [0_u8, 1, 0, 1, 2, 0].map(|id| {
                budget.is_valid([id; 32], || {
                    checks.set(checks.get() + 1);
                    id != 1
                })
            });
            assert_eq!(results, [true, false, true, false, false, true]);
            assert!(budget.is_exceeded());
            assert_eq!(checks.get(), 2);
        }
    }
}
