//! The API with which workloads add clients and their timed operations (*steps*) to a plan. All
//! randomness derives from the run's seed.

use quorate_checkers::history::{Access, Right};
use quorate_checkers::objects::ObjectFilter;
use quorate_checkers::rng::Rng;

use super::right::PlannedRight;
use super::script::{Op, Script, Step, Subscription, default_keep_alive_s};
use super::settings::Settings;

/// No steps are scheduled at the very start of the load, while all clients connect.
const WARM_UP_MS: u64 = 500;

/// Connect timeouts vary so that some clients give up during a leader election and others wait it
/// out.
const MIN_CONNECT_TIMEOUT_MS: u64 = 500;
const MAX_CONNECT_TIMEOUT_MS: u64 = 5_000;

pub(crate) struct ScriptBuilder<'a> {
    pub(crate) settings: &'a Settings,
    pub(crate) rng: Rng,
    /// The number of clients available to each workload.
    pub(crate) clients: u32,
    /// Target steps per second for each workload, summed over its clients.
    pub(crate) rate: u32,
    scripts: Vec<Script>,
    rights: Vec<PlannedRight>,
}

impl<'a> ScriptBuilder<'a> {
    pub(super) fn new(settings: &'a Settings) -> Self {
        Self {
            settings,
            // The label `1` selects a random stream of its own, independent of the faults.
            rng: Rng::derive(settings.seed, &[1]),
            clients: settings.clients,
            rate: settings.rate,
            scripts: Vec::new(),
            rights: Vec::new(),
        }
    }

    /// Adds a client named after `role` on a random node. Its script has no steps yet.
    pub(crate) fn add_client(&mut self, role: &str) -> &mut Script {
        let number = self.scripts.len() + 1;
        let replicant = self.rng.below(u64::from(self.settings.serving_nodes())) as u32;
        let connect_timeout_ms = self
            .rng
            .between(MIN_CONNECT_TIMEOUT_MS, MAX_CONNECT_TIMEOUT_MS);
        self.scripts.push(Script {
            client_id: format!("{role}{number}"),
            user: None,
            replicant,
            is_pinned: false,
            connect_timeout_ms,
            start_ms: 0,
            keep_alive_s: default_keep_alive_s(),
            is_mqtt3: false,
            uses_tls: false,
            subscriptions: Vec::new(),
            is_persistent: false,
            has_will: false,
            padding: 0,
            steps: Vec::new(),
        });
        let last = self.scripts.last_mut();
        last.unwrap_or_else(|| unreachable!("a script was just pushed"))
    }

    /// Adds a client that logs in as `user` and stays on `replicant` whatever happens to that node.
    pub(crate) fn add_user_client(&mut self, user: &str, replicant: u32) -> &mut Script {
        let script = self.add_client(&format!("{user}-"));
        script.user = Some(user.to_owned());
        script.replicant = replicant;
        script.is_pinned = true;
        script
    }

    /// Adds a right that is granted before the load and never revoked.
    pub(crate) fn add_right(
        &mut self,
        user: &str,
        access: Access,
        topic: &str,
    ) -> &mut PlannedRight {
        let user = user.to_owned();
        let topic = topic.to_owned();
        self.rights.push(PlannedRight {
            right: Right {
                user,
                access,
                topic,
            },
            grant_ms: None,
            revoke_ms: None,
            is_denied: false,
            core: self.rng.below(u64::from(self.settings.cores)) as u32,
        });
        let last = self.rights.last_mut();
        last.unwrap_or_else(|| unreachable!("a right was just pushed"))
    }

    /// Schedules operations for the most recently added client at random times throughout the load,
    /// `per_second` times a second on average.
    pub(crate) fn add_steps(&mut self, per_second: f64, mut next_op: impl FnMut(&mut Rng) -> Op) {
        let Some(script) = self.scripts.last_mut() else {
            return;
        };
        let mut rng = self.rng.fork();
        let mean_interval_ms = (1_000.0 / per_second.max(0.001)) as u64;
        let mut at_ms = WARM_UP_MS;
        let end_ms = self.settings.time * 1_000;
        loop {
            // Gaps are uniform between zero and about twice the mean. The `+ 2` ensures that time
            // advances even if the mean rounds down to zero.
            at_ms += rng.below(2 * mean_interval_ms + 2);
            if at_ms >= end_ms {
                break;
            }
            let mut op = next_op(&mut rng);
            if let Op::Disconnect { offline_ms, .. } = &mut op {
                // Reconnect by the end of the load, because the final checks compare the connected
                // clients.
                *offline_ms = end_ms.saturating_sub(at_ms).min(*offline_ms);
            }
            script.steps.push(Step { at_ms, op });
        }
    }

    /// Like [`ScriptBuilder::add_steps`], but groups the operations into bursts of `burst_size`
    /// identical ones.
    pub(crate) fn add_bursts(
        &mut self,
        per_second: f64,
        burst_size: usize,
        mut next_op: impl FnMut(&mut Rng) -> Op,
    ) {
        let existing_steps = self.scripts.last().map_or(0, |script| script.steps.len());
        self.add_steps(per_second / burst_size as f64, &mut next_op);
        if let Some(script) = self.scripts.last_mut() {
            let steps = script.steps.split_off(existing_steps).into_iter();
            let steps = steps.flat_map(|step| std::iter::repeat_n(step, burst_size));
            script.steps.extend(steps);
        }
    }

    /// Returns `percent` per cent of the workload's clients, but at least `min`.
    pub(crate) fn client_share(&self, percent: u32, min: u32) -> u32 {
        (self.clients * percent / 100).max(min)
    }

    /// Returns the steps per second of each of `clients` clients that share the workload's rate.
    pub(crate) fn rate_share(&self, clients: u32) -> f64 {
        f64::from(self.rate) / f64::from(clients)
    }

    pub(super) fn finish(mut self) -> (Vec<Script>, Vec<PlannedRight>) {
        for script in &mut self.scripts {
            script.steps.sort_by_key(|step| step.at_ms);
            // MQTT 3.1.1 acknowledges a denied publish, which the checkers would take for accepted.
            script.is_mqtt3 = self.rng.percent(50) && self.settings.mqtt3 && script.user.is_none();
            // MQTT 3.1.1 also lacks the properties that carry offsets and IDs.
            script.is_mqtt3 &= !script.uses_object();
            script.uses_tls = self.rng.percent(50) && self.settings.tls;
        }
        (self.scripts, self.rights)
    }
}

impl Script {
    /// Whether the client reads a stream or consumes a queue.
    pub(crate) fn uses_object(&self) -> bool {
        let mut subscriptions = self.subscriptions.iter();
        subscriptions.any(|subscription| ObjectFilter::parse(&subscription.filter).is_some())
    }

    /// Adds a subscription that the client makes at the start of every session.
    pub(crate) fn subscribe(&mut self, filter: impl Into<String>, qos: u8) -> &mut Self {
        let filter = filter.into();
        self.subscriptions.push(Subscription { filter, qos });
        self
    }
}
