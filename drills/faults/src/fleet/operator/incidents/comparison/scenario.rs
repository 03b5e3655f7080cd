//! The site, the handler and the incident of a comparison. Pure.

use std::time::Duration;

use super::senders::Sender;
use crate::fleet::Wal;
use crate::rng::Rng;

const SHORT_OUTAGE_S: u64 = 20;
/// The delays of retries and of the breaker have grown to minutes by then.
const LONG_OUTAGE_S: u64 = 200;

#[derive(Clone, Copy, Debug)]
pub(super) struct Scenario {
    pub(super) sources: usize,
    /// The sources have these in turn.
    pub(super) senders: [Sender; 3],
    pub(super) body_bytes: usize,
    pub(super) cores: u32,
    pub(super) memory_mib: Option<u32>,
    /// `dual` mode keeps its log in a directory.
    pub(super) wal: Wal,
    /// The new binary gets the file that the old one's `init` writes.
    pub(super) keeps_old_file: bool,
    pub(super) handler: Habits,
    pub(super) incident: Incident,
    /// They are spread evenly over the incident and the sources. Each source has had one more before.
    pub(super) events: usize,
    /// This many events precede the first checkout.
    pub(super) invoices: usize,
    /// Lines that the operator has added to the file.
    pub(super) settings: &'static str,
    /// Every sink has `ordered: true`, which needs one core up to 0.9.0.
    pub(super) is_ordered: bool,
    /// The node starts with full lists of gaps.
    pub(super) is_aged: bool,
}

/// All sources deliver to one application.
#[derive(Clone, Copy, Debug)]
pub(super) struct Habits {
    pub(super) workers: u64,
    pub(super) work_ms: u64,
    pub(super) has_proxy: bool,
    pub(super) ignores_method: bool,
    /// Further requests in a second get 429.
    pub(super) rate_max: Option<u32>,
    /// This many of the first events of the incident always get `bad_status`, in pairs between good ones.
    pub(super) bad_events: usize,
    pub(super) bad_status: u16,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Incident {
    Burst,
    /// After a restart of the node, the backlog is only on its disk.
    Outage {
        failure: Failure,
        restarts_node: bool,
        seconds: u64,
    },
    Restart,
    Command(Routine),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Failure {
    Stopped,
    /// Every request gets 500.
    Errors,
    /// Its host drops packets, so connections time out.
    Unreachable,
    /// Its proxy has the certificate of another name.
    WrongCertificate,
    /// A forwarder accepts each connection, and closes it.
    Closing,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Routine {
    Reload,
    AddSource,
    SetUrl,
    RotateSecret,
    /// After the last event, while its deliveries may still run.
    RemoveSink,
}

impl Incident {
    const fn outage(failure: Failure, seconds: u64) -> Incident {
        Incident::Outage {
            failure,
            restarts_node: false,
            seconds,
        }
    }

    pub(super) fn failure(self) -> Option<Failure> {
        match self {
            Incident::Outage { failure, .. } => Some(failure),
            _ => None,
        }
    }

    pub(super) fn duration(self) -> Duration {
        match self {
            Incident::Burst => Duration::from_secs(4),
            // Traffic goes on for a few seconds after an outage.
            Incident::Outage { seconds, .. } => Duration::from_secs(seconds + 4),
            Incident::Restart | Incident::Command(_) => Duration::from_secs(10),
        }
    }
}

const SHOP: Habits = Habits {
    workers: 4,
    work_ms: 200,
    has_proxy: true,
    ignores_method: false,
    rate_max: None,
    bad_events: 0,
    bad_status: 500,
};
const SCRIPT: Habits = Habits {
    workers: 16,
    work_ms: 2_500,
    ignores_method: true,
    ..SHOP
};
const DIRECT: Habits = Habits {
    has_proxy: false,
    ..SHOP
};
const SERVICE: Habits = Habits {
    workers: 256,
    work_ms: 1_000,
    has_proxy: false,
    ..SHOP
};
const DEPLOY: Scenario = Scenario {
    sources: 1,
    senders: [Sender::Github; 3],
    body_bytes: 1_000,
    cores: 2,
    memory_mib: None,
    wal: Wal::Disk,
    keeps_old_file: false,
    handler: SCRIPT,
    incident: Incident::outage(Failure::Stopped, SHORT_OUTAGE_S),
    events: 1,
    invoices: 0,
    settings: "",
    is_ordered: false,
    is_aged: false,
};
const SALE: Scenario = Scenario {
    senders: [Sender::StripeCheckout; 3],
    handler: SHOP,
    incident: Incident::Burst,
    events: 300,
    ..DEPLOY
};

/// Ordinary sites that every comparison includes.
pub(super) const ROWS: [(&str, Scenario); 21] = [
    ("deploy-script", DEPLOY),
    (
        "broken-script",
        Scenario {
            incident: Incident::outage(Failure::Errors, SHORT_OUTAGE_S),
            ..DEPLOY
        },
    ),
    ("sale", SALE),
    (
        "aged-restarts",
        Scenario {
            sources: 3,
            handler: SHOP,
            incident: Incident::Restart,
            events: 30,
            is_aged: true,
            ..DEPLOY
        },
    ),
    (
        "slow-checkouts",
        Scenario {
            handler: Habits {
                workers: 512,
                work_ms: 5_000,
                ..SERVICE
            },
            events: 420,
            ..SALE
        },
    ),
    (
        "sale-beside-orders",
        Scenario {
            sources: 3,
            senders: [Sender::StripeCheckout, Sender::Shopify, Sender::Shopify],
            events: 420,
            ..SALE
        },
    ),
    (
        "busy-bot",
        Scenario {
            senders: [Sender::Telegram; 3],
            handler: SERVICE,
            ..SALE
        },
    ),
    (
        "backlog",
        Scenario {
            sources: 20,
            senders: [Sender::Stripe; 3],
            body_bytes: 16_000,
            cores: 1,
            memory_mib: Some(512),
            handler: SERVICE,
            incident: Incident::Outage {
                failure: Failure::Stopped,
                restarts_node: true,
                seconds: SHORT_OUTAGE_S,
            },
            events: 1_500,
            ..DEPLOY
        },
    ),
    (
        "shared-application",
        Scenario {
            sources: 3,
            senders: [Sender::Github, Sender::Stripe, Sender::Shopify],
            handler: DIRECT,
            events: 120,
            ..DEPLOY
        },
    ),
    (
        "checkouts-behind-invoices",
        Scenario {
            handler: Habits {
                work_ms: 8_000,
                ..SERVICE
            },
            events: 220,
            invoices: 200,
            ..SALE
        },
    ),
    (
        "failing-events",
        Scenario {
            handler: Habits {
                bad_events: 12,
                ..SHOP
            },
            incident: Incident::Command(Routine::Reload),
            events: 24,
            ..DEPLOY
        },
    ),
    (
        "quiet-outage",
        Scenario {
            handler: SHOP,
            events: 6,
            ..DEPLOY
        },
    ),
    (
        "ordered-outage",
        Scenario {
            cores: 1,
            handler: SHOP,
            events: 24,
            is_ordered: true,
            ..DEPLOY
        },
    ),
    (
        "rate-limit",
        Scenario {
            sources: 2,
            handler: SHOP,
            incident: Incident::Command(Routine::Reload),
            events: 80,
            settings: "rate_limits: { per_ip: { rate: 1, burst: 10 } }\n",
            ..DEPLOY
        },
    ),
    (
        "overloaded-handler",
        Scenario {
            handler: Habits {
                work_ms: 1_500,
                ..SHOP
            },
            incident: Incident::Burst,
            events: 60,
            ..DEPLOY
        },
    ),
    (
        "removed-sink",
        Scenario {
            handler: Habits {
                bad_events: 1,
                ..SCRIPT
            },
            incident: Incident::Command(Routine::RemoveSink),
            ..DEPLOY
        },
    ),
    (
        "dropped-packets",
        Scenario {
            handler: DIRECT,
            incident: Incident::outage(Failure::Unreachable, LONG_OUTAGE_S),
            events: 200,
            ..DEPLOY
        },
    ),
    (
        "wrong-certificate",
        Scenario {
            handler: SHOP,
            incident: Incident::outage(Failure::WrongCertificate, 90),
            events: 90,
            ..DEPLOY
        },
    ),
    (
        "closing-forwarder",
        Scenario {
            handler: DIRECT,
            incident: Incident::outage(Failure::Closing, 40),
            ..DEPLOY
        },
    ),
    (
        "bad-gateway-events",
        Scenario {
            handler: Habits {
                bad_events: 12,
                bad_status: 502,
                ..SHOP
            },
            incident: Incident::Command(Routine::Reload),
            events: 40,
            ..DEPLOY
        },
    ),
    (
        "proxy-timeouts",
        Scenario {
            handler: Habits {
                work_ms: 1_500,
                ..SHOP
            },
            incident: Incident::Burst,
            events: 120,
            ..DEPLOY
        },
    ),
];

fn pick<T: Copy>(rng: &mut Rng, choices: &[T]) -> T {
    choices[rng.range(0, choices.len() as u64 - 1) as usize]
}

impl Scenario {
    pub(super) fn draw(seed: u64) -> Scenario {
        let rng = &mut Rng::new(seed);
        let failures = [
            Failure::Stopped,
            Failure::Errors,
            Failure::Unreachable,
            Failure::WrongCertificate,
            Failure::Closing,
        ];
        let failure = pick(rng, &failures);
        let handler = Habits {
            has_proxy: rng.one_in(2) || failure == Failure::WrongCertificate,
            ignores_method: rng.one_in(2),
            rate_max: rng.one_in(4).then_some(10),
            bad_events: pick(rng, &[0, 0, 0, 0, 1, 4]),
            bad_status: pick(rng, &[500, 502]),
            ..pick(rng, &[SHOP, SHOP, SCRIPT, SERVICE])
        };
        let outage = Incident::Outage {
            failure,
            restarts_node: rng.one_in(3),
            seconds: if rng.one_in(4) {
                LONG_OUTAGE_S
            } else {
                SHORT_OUTAGE_S
            },
        };
        let routines = [
            Routine::Reload,
            Routine::AddSource,
            Routine::SetUrl,
            Routine::RotateSecret,
            Routine::RemoveSink,
        ];
        let command = Incident::Command(pick(rng, &routines));
        let incident = pick(
            rng,
            &[Incident::Burst, outage, outage, Incident::Restart, command],
        );
        // Only a burst exceeds the handler's capacity.
        let per_second =
            (handler.workers * 1_000 / handler.work_ms).min(handler.rate_max.unwrap_or(40).into());
        let busy_s = incident.duration().as_secs().min(SHORT_OUTAGE_S + 4);
        let capacity = (per_second * busy_s) as usize;
        let events = match incident {
            Incident::Burst => capacity * rng.range(2, 4) as usize,
            _ => pick(rng, &[1, 8, capacity / 4, capacity / 2]),
        };
        let sources_max = pick(rng, &[1, 3, 10, 40]);
        Scenario {
            sources: rng.range(u64::div_ceil(sources_max, 2), sources_max) as usize,
            senders: [(); 3].map(|()| pick(rng, &Sender::ALL)),
            body_bytes: pick(rng, &[200, 2_000, 16_000, 40_000]),
            cores: pick(rng, &[1, 2, 2, 4]),
            memory_mib: pick(rng, &[None, Some(512), Some(1_024)]),
            wal: pick(rng, &[Wal::Disk, Wal::Disk, Wal::Dual]),
            keeps_old_file: rng.one_in(2),
            is_aged: rng.one_in(2),
            handler,
            incident,
            events,
            ..DEPLOY
        }
    }

    pub(super) fn sender_of(&self, source: usize) -> Sender {
        self.senders[source % self.senders.len()]
    }

    pub(super) fn always_fails(&self, event: usize) -> bool {
        let index = event.checked_sub(self.sources);
        index.is_some_and(|index| index % 3 < 2 && index - index / 3 < self.handler.bad_events)
    }

    pub(super) fn sender_of_event(&self, event: usize) -> Sender {
        match self.sender_of(event % self.sources) {
            Sender::StripeCheckout if event < self.invoices => Sender::Stripe,
            sender => sender,
        }
    }
}

/// No name contains another.
pub(super) fn source_name(source: usize) -> String {
    format!("site{source:02}")
}
