//! The fixed sets of label values.

macro_rules! words {
    ($(#[$doc:meta])* $name:ident { $($variant:ident = $word:literal),* $(,)? }) => {
        $(#[$doc])*
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        #[allow(missing_docs)]
        pub enum $name { $($variant),* }
        #[allow(dead_code, reason = "a private enum may not need every function")]
        impl $name {
            /// The label values, in the order of the variants.
            pub const WORDS: &'static [&'static str] = &[$($word),*];
            /// Every variant.
            pub const ALL: &'static [$name] = &[$($name::$variant),*];
            /// The label value.
            pub fn word(self) -> &'static str { Self::WORDS[self as usize] }
            /// The variant with this label value.
            pub fn from_word(word: &str) -> Option<$name> {
                Self::ALL.iter().copied().find(|variant| variant.word() == word)
            }
        }
    };
}

words! {
    /// The outcome of a request that was routed to a source.
    IngestOutcome {
        Committed = "committed", Duplicate = "duplicate", Quarantined = "quarantined",
        Rejected = "rejected", RateLimited = "rate_limited",
        QuarantineRateLimited = "quarantine_rate_limited", QuarantineFull = "quarantine_full",
        Overload = "overload", StoreUnavailable = "store_unavailable", StoreFull = "store_full",
        IntakeUnavailable = "intake_unavailable", IntakePending = "intake_pending",
        DedupePending = "dedupe_pending", DedupeUnavailable = "dedupe_unavailable",
    }
}
words! {
    /// Why a request was refused before a source processed it.
    RefusedReason {
        UnknownSource = "unknown_source", NotFound = "not_found",
        MethodNotAllowed = "method_not_allowed", PayloadTooLarge = "payload_too_large",
        HeadersTooLarge = "headers_too_large", InvalidHeader = "invalid_header",
        MalformedRequest = "malformed_request", BodyReadFailed = "body_read_failed",
        RequestTimeout = "request_timeout", TooManyConnections = "too_many_connections",
        Overload = "overload", Starting = "starting",
    }
}
words! {
    /// A part of the time for which a hook waits for its acknowledgement.
    WaitStage { Disk = "disk", IntakeLog = "intake_log", Other = "other" }
}
words! {
    /// The limit that rejected a request with 429.
    LimitScope {
        Ip = "ip", Source = "source", Tenant = "tenant", Node = "node", Backlog = "backlog",
    }
}
words! {
    /// The result of claiming a dedupe key in Redis.
    FleetClaimResult {
        Granted = "granted", Duplicate = "duplicate", Pending = "pending", Refused = "refused",
        Fallback = "fallback",
    }
}
words! {
    /// How a delivery attempt ended.
    DeliveryResult {
        Delivered = "delivered", Retry = "retry", Permanent = "permanent",
    }
}
words! {
    /// How a backup ended.
    BackupResult { Ok = "ok", Failed = "failed" }
}
words! {
    /// How a publish to the intake log ended.
    PublishOutcome {
        Ok = "ok", Unavailable = "unavailable", Throttled = "throttled",
        Permanent = "permanent", NotFound = "not_found",
    }
}
words! {
    /// The class of a failed publish.
    IntakeClass {
        Unavailable = "unavailable", Throttled = "throttled", Permanent = "permanent",
        NotFound = "not_found",
    }
}
words! {
    /// The half of a `dual` commit that a retry completed.
    Half { Local = "local", Log = "log" }
}
words! {
    /// Why the intake refused a hook.
    IntakeRefusal {
        Breaker = "breaker", Backlog = "backlog", PendingDedupe = "pending_dedupe",
        RecordTooLarge = "record_too_large",
    }
}
words! {
    /// The outcome of replaying a record.
    ReplayResult {
        Applied = "applied", Present = "present", Collision = "collision",
        Unroutable = "unroutable", SkippedUnknown = "skipped_unknown",
    }
}

words! {
    /// Why a source refused a request.
    SourceRefusal {
        MissingSignature = "missing_signature", MalformedSignature = "malformed_signature",
        NoMatch = "no_match", BadScheme = "bad_scheme", BadSecret = "bad_secret",
        TimestampTooOld = "timestamp_too_old", TimestampInFuture = "timestamp_in_future",
        AddressNotAllowed = "address_not_allowed",
        PayloadTooLarge = "payload_too_large", RateLimited = "rate_limited",
        ProviderUnavailable = "provider_unavailable", QuarantineLimit = "quarantine_limit",
        Unavailable = "unavailable", DeliveryLoop = "delivery_loop",
    }
}
words! {
    /// A group of refusals that have one remedy.
    RefusalCause {
        Verification = "verification", TooLarge = "payload_too_large", RateLimited = "rate_limited",
        ProviderUnavailable = "provider_unavailable", QuarantineLimit = "quarantine_limit",
        Unavailable = "unavailable", DeliveryLoop = "delivery_loop",
    }
}

words! {
    /// Why a request or handshake ended before it could be verified.
    UnservedReason {
        ConnectionLimit = "connection_limit", ConnectionMemory = "connection_memory", BodyMemory = "body_memory",
        HandshakeTimeout = "handshake_timeout", TlsIncompatible = "tls_incompatible", TlsAlert = "tls_alert",
        TlsInvalid = "tls_invalid", ProxyHeader = "proxy_header",
    }
}

impl UnservedReason {
    /// Whether the node dropped it at a limit. Otherwise a handshake failed.
    pub fn is_limit(self) -> bool {
        matches!(
            self,
            Self::ConnectionLimit | Self::ConnectionMemory | Self::BodyMemory
        )
    }
}

words! {
    /// What keeps a sink's due deliveries waiting.
    PaceLimit { Rate = "rate", Concurrency = "concurrency", Overload = "overload", Ramp = "ramp", Token = "token", Auto = "auto", }
}

words! {
    /// What a sink's `events` and `when` said about a hook.
    FilterResult { Matched = "matched", Skipped = "skipped", Error = "error" }
}

words! {
    /// Whether a request got its sink's reply, or why not.
    ReplyResult { Returned = "returned", Failed = "failed", Timeout = "timeout", Held = "held", Incomplete = "incomplete" }
}

words! {
    /// Why a backfill may leave events missing.
    BackfillFault { Failing = "failing", GaveUp = "gave_up", Gap = "gap" }
}

impl SourceRefusal {
    /// Every refusal without a cause of the same name is a failed verification.
    pub fn cause(self) -> RefusalCause {
        match self {
            Self::PayloadTooLarge => RefusalCause::TooLarge,
            Self::RateLimited => RefusalCause::RateLimited,
            Self::ProviderUnavailable => RefusalCause::ProviderUnavailable,
            Self::QuarantineLimit => RefusalCause::QuarantineLimit,
            Self::Unavailable => RefusalCause::Unavailable,
            Self::DeliveryLoop => RefusalCause::DeliveryLoop,
            _ => RefusalCause::Verification,
        }
    }
}
