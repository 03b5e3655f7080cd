//! The description of each route and request key.

use ankusa_api::*;
use ankusa_config::ConfigView;
use ankusa_operations::reload::requests::Report;
use schemars::{JsonSchema, Schema, SchemaGenerator};
use serde_json::{Value, json};

use crate::routes::Action;

/// A special entry for `Operation::required`. It means that the body must have at least one member.
pub(super) const ANY_MEMBER: &str = "*";

const UNKNOWN_NAME: &str =
    "`unknown_source` or `unknown_sink`: the store has no record of that name.";
const NEXT: &str = "The `next` value of the previous response. Any other value can get 400.";
const SOURCE_ERROR: &str = "An error. docs/reference/admin-api.md lists the codes.";

#[rustfmt::skip]
pub(super) fn operation(action: Action) -> Operation {
    use crate::openapi::operations::Action as A;
    match action {
        A::Health => ok::<Health>("Check that the process is running"),
        A::Ready => ok::<Ready>("Check that every core can commit a hook")
            .returns::<Ready>("503", "Not ready; `Retry-After: 1`."),
        A::Metrics => new("Get metrics in Prometheus text format")
            .with("200", "Success.", Some(("text/plain", SchemaGenerator::subschema_for::<String>))),
        A::Access => ok::<Access>("Get the access level of the caller"),
        A::SignInLink => ok::<SignIn>("Create a single-use token for a sign-in link")
            .details("The link is `/console/#link=TOKEN`. An actor keeps its newest 16 links and sessions.")
            .fails("503", "`too_many_sessions`: the node has 1,024."),
        A::SignIn => ok::<SignIn>("Exchange a link's bearer token for a session's"),
        A::SignOut => new("End the session whose token the request has")
            .details("Any other token gets 400 `wrong_token_type`, and stays valid.")
            .with("204", "The session has ended.", None),
        A::Timeline => ok::<Timeline>("Get requests, attempts, backlog and delay by minute"),
        A::Config => ok::<ConfigView>("Get the effective configuration, with secrets redacted"),
        A::Reload => new("Reload the configuration file and wait for the result")
            .details("Takes no body, or an empty object. Also works with wal.type none.")
            .returns::<Report>("200", "Every core has applied the file.")
            .fails("422", "`reload_refused`: the old configuration stays in effect, and `reason` gives the cause."),
        A::Backlog => ok::<Backlogs>("List the sinks that have undelivered hooks"),
        A::Status => ok::<Status>("Show the health, counters and backlog of the node"),
        A::Acknowledge => ok::<Acknowledgement>("Acknowledge a problem for a time")
            .details("Until then, the problem does not make `healthy` false. With `fleet.shared`, this applies to all nodes.")
            .requires(&["id", "for_ms"])
            .fails("409", "`too_many_acknowledgements`: 1,000 are in effect."),
        A::Notifications => ok::<Notifications>("List what this node has told the lifecycle sinks about problems")
            .details("The nodes of a fleet read it, so that only one of them reports a shared problem."),
        A::NotificationTest => ok::<NotificationTest>("Raise and clear a test error at the lifecycle sinks")
            .fails("409", "`no_notification_sink`: no such sink takes problem notifications."),
        A::DeadLetterCauses => ok::<DeadLetterCauses>("Count the dead letters by sink and cause")
            .details("Scans all dead letters. Do not poll it."),
        A::SourceTest => ok::<ankusa_operations::test_hook::Sent>("Send a test hook to a source")
            .details("The hook is stored and delivered like any other.")
            .fails("400", "`cannot_sign`: the source has no shared secret, or the request does not fit it."),
        A::Wal => ok::<Wal>("Get the state of the store, its shards and the intake log")
            .returns::<PartialWal>("503", "`core_unavailable`: a core did not respond within 5 seconds. \
                There are no totals, and `shards` has only the shards of the other cores."),
        A::DeadLetters => ok::<DeadLetters>("List dead letters, newest first, without bodies")
            .details("A cursor is valid until the node restarts. A short page is not necessarily the last."),
        A::Purge => ok::<DeadLetterPurge>("Permanently delete dead letters")
            .details("Cannot be undone. A mismatch is deleted only by its ID or with the `status` `mismatch`. \
                Each request deletes one batch, newest first. While `next` is not null, \
                repeat the request with it as `cursor`.")
            .fails("404", UNKNOWN_NAME),
        A::Waiting => ok::<Waiting>("List waiting deliveries, oldest hook first")
            .details("Scans all live hooks. Do not poll it."),
        A::Cancel => ok::<Cancellation>("Turn waiting deliveries into dead letters")
            .details("A replay sends them again, but a provider's duplicate does not. While `next` is not null, \
                repeat the request with it as `cursor`.")
            .fails("404", UNKNOWN_NAME),
        A::Hook => ok::<Hook>("Get a live hook, its deliveries and its commit state")
            .fails("404", "The hook was delivered, purged, or never received by this node."),
        A::HookHistory => ok::<HookHistory>("Show what happened to a hook"),
        A::History => ok::<History>("List recent delivery attempts and purges, newest first"),
        A::Search => ok::<Search>("Find hooks by dedupe key").requires(&["key"]),
        A::Events => ok::<Events>("List or search the hooks in the history, newest first")
            .details("A request works for about two seconds, so a page can be short or empty and still have `next`.")
            .fails("409", "`history_disabled`: the history is not kept on disk."),
        A::DraftPreview => ok::<Preview>("Show what the sinks of unsaved source settings would receive for a hook")
            .details("Nothing is sent or stored. Redacted secrets are taken from the managed source `name` of the hook's tenant.")
            .requires(&["name", "sinks"])
            .fails("404", "The request is neither stored nor archived."),
        A::HookPreview => ok::<Preview>("Show what each sink would receive for a hook now")
            .details("Nothing is sent.")
            .fails("404", "The request is neither stored nor archived, or its source no longer exists."),
        A::Erase => ok::<Erasure>("Permanently erase hooks")
            .details("Ends their deliveries, and hides them in the history and the archive. Cannot be undone. For a tenant's credential, the ids of other hooks are ignored and left out of the response. With filters in place of `ids`, one request erases up to 100 matching hooks; repeat it with `search.next` as `cursor`.")
            .fails("503", "`erasure_incomplete`: repeat the request."),
        A::Traffic => ok::<Traffic>("Get the requests of the last hour, by source and over time"),
        A::Settle => ok::<Settled>("Record that the gaps of a report have been dealt with")
            .details("It settles what `GET /v1/report` lists under `missed` for the same parameters and scope, unless a cause continues.")
            .requires(&["before"])
            .fails("503", "`node_unavailable`: a node has not answered, and nothing was settled."),
        A::Report => ok::<ankusa_api::Report>("Count what became of the hooks of a period, by source and sink")
            .details("The period is extended to whole hours, and is the last 24 by default. `sink` selects only among the \
                deliveries. With `scope=fleet`, rescued and retired nodes are included."),
        A::AllSources => ok::<Sources>("List the sources of all tenants"),
        A::Providers => ok::<Providers>("List the provider presets"),
        A::SourcePlan => ok::<SourcePlan>("Check the settings of a managed source and compare them with the stored ones")
            .details("Changes nothing. The body is that of a request to create or replace the source.")
            .requires(&["sinks"])
            .fails("default", SOURCE_ERROR),
        A::QuarantineList => ok::<Quarantine>("List quarantined hooks, newest first"),
        A::QuarantineShow => ok::<Quarantined>("Show a quarantined hook"),
        A::QuarantinePurge => ok::<QuarantinePurge>("Permanently delete quarantined hooks, oldest first")
            .fails("409", "`release_in_progress`: the running or paused release `id` has not handled some of the \
                hooks. Nothing was deleted."),
        A::ReplayList => ok::<Replays>("List replay jobs, newest first"),
        A::ReplayStart => new("Start a replay job")
            .details("Resends dead letters, archived hooks or the result of a search, or releases quarantined hooks. The job survives a \
                restart, and pauses if most of its deliveries become dead letters. All given filters must match.")
            .requires(&["kind"])
            .returns::<DryRun>("200", "The result of a dry run.")
            .returns::<Replay>("201", "Success.")
            .fails("404", UNKNOWN_NAME)
            .fails("409", "`too_many_replays`: 16 are running or paused, or the tenant has used its share. `archive_disabled`: no archive is configured."),
        A::ReplayShow => ok::<Replay>("Get a replay job"),
        A::ReplayChange => ok::<Replay>("Change the state or rate of a replay job")
            .requires(&[ANY_MEMBER])
            .fails("409", "`replay_ended`."),
        A::TenantList => ok::<Tenants>("List the tenants that have a source or sink")
            .details("A tenant is listed if a matching source is configured, or if it has matching waiting \
                deliveries, dead letters or quarantined hooks."),
        A::SourceList => ok::<Sources>("List the sources of a tenant"),
        A::SourceShow => ok::<Source<Sink>>("Get a source and its sinks"),
        A::SourceCreate => new("Create a managed source")
            .details("The body has the name, and the keys of `sources.<name>` in the configuration file.")
            .requires(&["name", "sinks"])
            .returns::<SourceSummary>("201", "The source.")
            .fails("default", SOURCE_ERROR),
        A::SourceReplace => new("Replace a managed source")
            .details("The body has the keys of `sources.<name>` in the configuration file.")
            .requires(&["sinks"])
            .returns::<SourceSummary>("200", "The source.")
            .fails("default", SOURCE_ERROR),
        A::SourceDelete => new("Delete a managed source")
            .with("204", "Deleted. A header `x-ankusa-warning` describes each sink that had a backlog.", None)
            .fails("default", SOURCE_ERROR),
        A::SinkShow => ok::<Sink>("Get the backlog and breaker state of a sink"),
        A::SinkChange => ok::<Sink>("Pause, resume or retry a sink")
            .details("`paused` survives a restart, and ends when the `paused` setting of the sink changes to false.")
            .requires(&[ANY_MEMBER])
            .fails("409", "`egress_refused`: a managed sink cannot be resumed or retried while its broker is not in \
                `egress.brokers`."),
        A::BackfillShow => ok::<Backfill>("Get the position and the last runs of a source's backfill"),
        A::BackfillStart => new("Ask GitHub to redeliver the events that never succeeded")
            .details("Returns immediately. The progress and the result are in `manual` of the `GET` response.")
            .requires(&["since"])
            .returns::<BackfillRun>("202", "Accepted.")
            .fails("409", "`backfill_disabled`, `backfill_running` or `not_ready`."),
        A::RateLimitList => ok::<RateLimits>("List the tenants that have rate limits of their own"),
        A::RateLimitShow => ok::<RateLimit>("Show a tenant's limits and backlog"),
        A::RateLimitSet => ok::<RateLimit>("Override all of a tenant's limits").requires(&[ANY_MEMBER]),
        A::RateLimitDelete => new("Remove a tenant's override").with("204", "The override is removed.", None),
        A::Audit => ok::<Audit>("List admin actions, newest first"),
        A::ArchiveSearch => ok::<ArchiveSearch>("Search the archive by dedupe key").requires(&["source", "key"]),
        A::ArchiveHook => ok::<ArchivedHook>("Get an archived hook").fails("404", "The hook is not in the archive."),
        A::BackupShow => ok::<Backups>("Get the last backup result and the age of the newest backup"),
        A::BackupStart => new("Take a backup now")
            .details("Returns a run number immediately. The run has finished when `runs_ended` of `GET /v1/backups` \
                reaches it. The backup covers all hooks acked before this request.")
            .returns::<BackupRun>("202", "Accepted."),
        A::FleetNodes => ok::<Nodes>("List the nodes that use this node's backup store"),
        A::FleetRescue => new("Copy the undelivered hooks of another node into this one").requires(&["node"])
            .returns::<Nodes>("202", "The rescue has started. `GET /v1/fleet/nodes` shows its progress.")
            .fails("404", "`unknown_node`: the store has no heartbeat and no backup of it.")
            .fails("409", "`rescue_in_progress`, `own_node` or `backup_disabled`."),
        A::FleetRetire => new("Retire this node, or another whose rescue is complete")
            .details("This node drains and stops. `retirement` in `GET /v1/fleet/nodes` shows the result.")
            .returns::<Nodes>("202", "The retirement has begun.")
            .fails("409", "`no_peer`, `not_rescued` or `backup_disabled`."),
        A::FleetDuplicates => ok::<Retried>("Retry this node's dead letters of hooks that were sent again").requires(&["ids"])
            .details("The nodes of a fleet call it for sources with `retry.on_duplicate`."),
        A::FleetSync => ok::<SettingsLog>("Apply the settings log now")
            .fails("409", "`settings_forked`, `no_settings_log` or `backup_disabled`."),
        A::FleetRejoin => new("End a fork by importing this node's settings into the store's log").requires(&["confirm"])
            .returns::<Nodes>("202", "The node follows the log. `settings.conflicts` lists what differs."),
        A::OpenApi => ok::<serde_json::Map<String, Value>>("Get this OpenAPI document"),
    }
}

/// The schema of a query parameter or body member of a route.
#[rustfmt::skip]
pub(super) fn parameter(action: Action, key: &str) -> Value {
    use crate::openapi::operations::Action as A;
    let (string, boolean, time) = (json!({ "type": "string" }), json!({ "type": "boolean" }), json!({ "type": ["integer", "string"] }));
    let range = |max: u32, default: u32| json!({ "type": "integer", "minimum": 1, "maximum": max, "default": default });
    let one_of = |names: &[&str]| json!({ "type": "string", "enum": names });
    let (mut schema, description) = match (action, key) {
        (A::Acknowledge, "id") => (json!({ "type": "string", "pattern": "^[a-z_]{1,64}(:[A-Za-z0-9_./-]{1,200})?$" }), "The `id` of the problem."),
        (_, "for_ms") => (json!({ "type": "integer", "minimum": 0, "maximum": 2_592_000_000u64 }), "0 ends an acknowledgement."),
        (A::SourceTest, "key") => (string, "The event id to put in the source's dedupe field."),
        (A::SourceTest, "event_type") => (string, "The event type, in place of `ankusa.test`."),
        (_, "body_base64") => (string, "The body, in place of a small test event."),
        (_, "headers") => (json!({ "type": "array", "items": string }), "Further headers, each as `NAME: VALUE`."),
        (_, "reveal") => (boolean, "Include the whole `url` of each HTTP sink. Requires the role `admin`."),
        (A::Audit, "cursor") => (json!({ "type": "string", "pattern": "^[0-9]{1,19}$" }), NEXT),
        (A::ReplayList, "cursor") => (json!({ "type": "string", "pattern": "^[0-9a-f]{16}$" }), NEXT),
        (A::TenantList | A::SourceList | A::RateLimitList, "cursor") => (name(), NEXT),
        (A::AllSources | A::Report, "cursor") => (json!({ "type": "string", "pattern": "^[A-Za-z0-9_-]{1,64}/[A-Za-z0-9_-]{1,64}$" }), NEXT),
        (A::BackfillStart, "since") => (time, "The start of the period, in milliseconds or RFC 3339."),
        (_, "backfill") => (json!({}), "Always refused: it is allowed only in the configuration file."),
        (_, "revision") => (json!({ "type": "integer" }), "Refuses the request unless the source has this revision."),
        (_, "keep_secrets") => (boolean, "Keeps the stored value wherever the body has the redacted value of `definition`."),
        (A::Events | A::Erase | A::ReplayStart, "state") => (one_of(&ankusa_jobs::replay::job::STATES), "For events: the state of the hook."),
        (A::Events | A::Erase, "status") => (string, "A status (404), class (5xx) or cause (timeout) of any failed attempt, or cancelled, mismatch or unknown for the hooks with such a dead letter."),
        (A::Events | A::Erase, "reason") => (string, "Why the request was refused or put in quarantine."),
        (A::Settle, "before") => (json!({ "type": "integer" }), "The `now` of the report. Nothing from this time on is settled."),
        (A::Report | A::Settle, "source") => (json!({ "type": "string", "pattern": "^([A-Za-z0-9_-]{1,64}|[*])$" }), "`*` selects the gaps of paths that name no source."),
        (_, "before") => (string, "The strict verdict ignores the hooks and gaps from this time on, in milliseconds since 1970. Use the `now` of an earlier report."),
        (_, "hourly") => (boolean, "Also returns the totals of each hour."),
        (_, "outcome") => (one_of(&ankusa_jobs::replay::job::OUTCOMES), "For events: a count of the report that includes the hook, at `sink` or at any sink."),
        (_, "group") => (string, "For events: the result of the source's `group_by`."),
        (_, "batch") => (string, "For events: the id of a request that was split."),
        (_, "event_type") => (string, "For events: event types or patterns such as `invoice.*`, separated by commas."),
        (_, "field") => (string, "For events: `NAME=VALUE`, where the name is a field in the source's `index`, or `*` for any. Requires the role `operator`."),
        (_, "where") => (string, "For events: an expression that must be true for the request. Requires the role `operator`."),
        (_, "text") => (string, "For events: text in the body, in any letter case, also inside JSON escapes and form values. Requires the role `operator`."),
        (_, "kept") => (boolean, "Also list the backups in each store."),
        (_, "archived") => (boolean, "Reads the hooks and the history that all nodes have archived, in place of this node's disk. `false` skips the archive."),
        (_, "purpose") => (one_of(&["resend", "erase"]), "Lists the hooks that this action would select, and the gaps that it would have."),
        (_, "batches") => (boolean, "`false` says that no id is that of a batch, which saves a search."),
        (A::Erase, "ids") => (json!({ "type": "array", "items": string, "minItems": 1, "maxItems": crate::erase::IDS_MAX }), ""),
        (A::SourceCreate | A::SourceReplace | A::SourcePlan | A::DraftPreview, _) => (json!({}), ""),
        (A::RateLimitSet, "rate") => (json!({ "type": ["number", "null"] }), "Hooks per second. Requires `burst`."),
        (A::RateLimitSet, _) => (json!({ "type": ["integer", "null"], "minimum": 1 }), ""),
        (_, "tenant" | "source") => (name(), ""),
        (_, "sink") => (json!({ "type": "string", "pattern": r"^([A-Za-z0-9_-]{1,64}|\(no source\))$" }), ""),
        (A::QuarantinePurge, "limit") => (range(10_000, 1000), ""),
        (_, "limit") => (range(1000, 100), ""),
        (_, "cursor") => (json!({ "type": "string", "pattern": "^[A-Za-z0-9_-]+$" }), NEXT),
        (A::ArchiveSearch, "since") => (json!({ "type": "integer" }), "The earliest receive time, in milliseconds since 1970."),
        (A::ArchiveSearch, "until") => (json!({ "type": "integer" }), "The latest receive time, in milliseconds since 1970."),
        (_, "since") => (time, "Earliest time of receipt, inclusive, in milliseconds or RFC 3339. A time in seconds is refused; 0 is valid."),
        (_, "until") => (time, "Latest time of receipt, inclusive, in milliseconds or RFC 3339."),
        (_, "delivered_since" | "delivered_until") => (time, "For events: an inclusive bound on the time of a successful delivery, to `sink` or to any sink."),
        (_, "died_since") => (time, "For `dlq`: the first `died_at`."),
        (_, "died_until") => (time, "For dead letters: the last `died_at`."),
        (_, "status") => (json!({ "type": ["integer", "string"] }), "The last failure of a dead letter: a status (404), a class (5xx), a cause (timeout), filter, cancelled, mismatch or unknown."),
        (A::ReplayStart, "reason") => (string, "For `dlq` and `quarantine`."),
        (_, "reason") | (A::ReplayStart, "id") => (string, ""),
        (_, "id") => (string, "Hook ids, separated by commas."),
        (_, "ids") => (json!({ "type": "array", "items": string, "minItems": 1, "maxItems": 1000 }), ""),
        (_, "key") => (string, "The dedupe key, which is usually the provider's event id."),
        (_, "details") => (boolean, "Include `dedupe_key`, `response`, `error` and the last failure."),
        (A::QuarantineShow, "body") => (boolean, "Include the request, without its credentials."),
        (_, "body") => (boolean, "Include the headers and the body (base64)."),
        (_, "all") => (boolean, "Selects everything. Required if there is no filter, and not allowed with one."),
        (_, "backups") => (boolean, "Also search the store for backups of nodes that have no heartbeat."),
        (_, "node") => (node_id(), "The id of a node."),
        (_, "allow_gap") => (boolean, "Accept the faults of a rescue that has ended incomplete."),
        (_, "drain_ms") => (json!({ "type": "integer", "minimum": 0, "maximum": 86_400_000, "default": 60_000 }), "How long to wait for deliveries."),
        (_, "confirm") => (boolean, "Must be true."),
        (_, "skip_decisions") => (boolean, "Send no decision to the sink that decides it. The default is true, unless the request names hooks by ID. Not for `quarantine`."),
        (_, "only_decisions") => (boolean, "Only the dead letters that are decisions."),
        (_, "dry_run") => (boolean, "Count the hooks and change nothing."),
        (_, "kind") => (one_of(&["dlq", "quarantine", "archive", "events"]), ""),
        (_, "to_source") => (name(), "For `dlq`, with `source`: the source of the same tenant that gets the hooks."),
        (_, "to_sink") => (name(), "For `dlq`, with `source`: the sink that gets the hooks. Without `sink`, only dead letters of a removed sink are selected."),
        (A::ReplayStart, "per_second") => (json!({ "anyOf": [range(10_000, 200), { "const": "auto" }] }), ""),
        (_, "per_second") => (json!({ "anyOf": [{ "type": "integer", "minimum": 1, "maximum": 10_000 }, { "const": "auto" }] }), ""),
        (_, "state") => (one_of(&["running", "paused", "cancelled"]), ""),
        (_, "deliveries") => (one_of(&["dead_letter"]), "Turns waiting deliveries into dead letters instead of refusing."),
        (_, "paused") => (boolean, ""),
        (_, "retry_now") => (boolean, "Closes the breaker, ends a `Retry-After` pause and makes all waiting deliveries due."),
        (_, "note") => (json!({ "type": "string", "maxLength": 200 }), "Kept in the audit trail."),
        _ => panic!("describe the key {key} of {action:?} in {}", file!()),
    };
    if !description.is_empty() {
        schema["description"] = description.into();
    }
    schema
}

pub(super) fn node_id() -> Value {
    json!({ "type": "string", "pattern": "^[A-Za-z0-9_-][A-Za-z0-9._-]{0,252}$" })
}

pub(super) fn name() -> Value {
    json!({ "type": "string", "pattern": "^[A-Za-z0-9_-]{1,64}$" })
}

pub(super) struct Operation {
    pub summary: &'static str,
    pub description: Option<&'static str>,
    /// The required query parameters or body members.
    pub required: &'static [&'static str],
    pub responses: Vec<Response>,
}

pub(super) struct Response {
    pub status: &'static str,
    pub description: &'static str,
    pub body: Option<Body>,
}

/// A media type and its schema.
type Body = (&'static str, fn(&mut SchemaGenerator) -> Schema);

fn new(summary: &'static str) -> Operation {
    let operation = Operation {
        summary,
        description: None,
        required: &[],
        responses: Vec::new(),
    };
    operation.fails("default", "The request failed; `error` has the code.")
}

/// An operation that returns `T` with status 200.
fn ok<T: JsonSchema>(summary: &'static str) -> Operation {
    new(summary).returns::<T>("200", "Success.")
}

impl Operation {
    fn details(mut self, description: &'static str) -> Operation {
        self.description = Some(description);
        self
    }

    fn requires(self, required: &'static [&'static str]) -> Operation {
        Operation { required, ..self }
    }

    fn returns<T: JsonSchema>(self, status: &'static str, description: &'static str) -> Operation {
        let schema = SchemaGenerator::subschema_for::<T>;
        self.with(status, description, Some(("application/json", schema)))
    }

    fn fails(self, status: &'static str, description: &'static str) -> Operation {
        self.returns::<Error>(status, description)
    }

    fn with(
        mut self,
        status: &'static str,
        description: &'static str,
        body: Option<Body>,
    ) -> Operation {
        self.responses.push(Response {
            status,
            description,
            body,
        });
        self.responses.sort_by_key(|response| response.status);
        self
    }
}
