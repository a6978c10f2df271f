//! Objects in the format of cluster version 3, which has no `ConsumerSettings` or `SinkSpec`.

use std::num::NonZeroU16;

use rkyv::Archived;

use super::catalog::CatalogCommand;
use super::definition::{DeliveryPolicy, Mode, ObjectKind, ObjectSpec};
use super::sink::SinkSpec;

pub(super) const HAS_ORIGINAL_TOPICS: bool = true;
/// 32, which was the default `mqtt.max_inflight`.
pub(super) const PREFETCH: NonZeroU16 = NonZeroU16::MIN.saturating_add(31);

/// The size of `Mode` is part of the format, so `QueueV3` must remain its largest variant.
const _: () = assert!(size_of::<Archived<Mode>>() == size_of::<Archived<Option<DeliveryPolicy>>>());

impl ObjectSpec {
    /// Whether a node of version 3 can decode it.
    pub const fn is_v3(&self) -> bool {
        !matches!(
            self.mode,
            Mode::Stream { .. } | Mode::Queue(_) | Mode::Sink(_)
        )
    }

    /// Replaces the settings that version 3 lacks with its behaviour. A stream sink has no such form,
    /// nor has an object with partitions.
    #[must_use]
    pub fn into_v3(mut self) -> Self {
        if self.partitions().get() > 1 {
            return self;
        }
        if let Some(policy) = self.policy() {
            self.mode = Mode::QueueV3(policy);
        } else if self.kind() == ObjectKind::Stream {
            self.mode = Mode::StreamV3;
        } else if self.input().is_none()
            && let Mode::Sink(sink) = self.mode
        {
            self.mode = Mode::SinkV3(Box::new(sink.connector));
        }
        self
    }

    pub(super) fn upgrade_sink(&mut self) {
        if let Mode::SinkV3(connector) = &mut self.mode {
            let sink = SinkSpec::new(std::mem::take(connector));
            self.mode = Mode::Sink(Box::new(sink));
        }
    }
}

impl CatalogCommand {
    pub(crate) const fn is_v3(&self) -> bool {
        match self {
            Self::Create { spec, .. } => spec.is_v3(),
            Self::Update { expected, spec, .. } => expected.is_v3() && spec.is_v3(),
            Self::Delete { .. } | Self::SetStatus { .. } => true,
            Self::SetUsage { .. }
            | Self::Relocate { .. }
            | Self::PruneEditions { .. }
            | Self::AddSchema { .. }
            | Self::DeleteSchema { .. }
            | Self::SetPhase { .. } => false,
        }
    }
}
