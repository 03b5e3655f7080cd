//! Reports credentials that expire soon, and new ones that a store has not accepted, and says how to replace
//! them. Pure.

use ankusa_config::Config;
use ankusa_config::resolved::Store;
use ankusa_problems::{Code, Listed, Problem, Subject};
use ankusa_runtime::advice::Advice;

pub(super) fn problems(config: &Config, now_ms: u64) -> impl Iterator<Item = Problem> {
    let expiring = config.expiry_warning(now_ms).map(|message| {
        let advice = Advice::new().run("Replace the credential, and reload", "ankusa reload");
        Problem::warning(Code::CredentialExpiring, Subject::Node, message, advice)
    });
    let stores = config.runtime.stores_on_trial.join(", ");
    let pending = (!stores.is_empty()).then(|| {
        Problem::warning(
            Code::CredentialsPending,
            Subject::Node,
            format!("The new credentials of {stores} have not worked yet. The node keeps trying."),
            Advice::new()
                .step("Do not revoke the old ones, which are in use.")
                .run("See the cause", "ankusa reload"),
        )
    });
    expiring.into_iter().chain(pending)
}

/// Adds a step to each problem that can be caused by a bucket refusing the node's credentials: correct them and reload.
/// The step is needed because `ankusa doctor` can pass with corrected credentials while the node still uses the old
/// ones.
pub(super) fn advise(config: &Config, all: &mut [Listed]) {
    for Listed { problem, .. } in all {
        let key = match problem.code {
            Code::IntakeUnavailable if config.has_bucket_log() => "backup.store",
            Code::BackupFailed | Code::HeartbeatFailing => "backup.store",
            Code::ArchiveFailing => "archive.store",
            _ => continue,
        };
        if !matches!(config.store(key), None | Some(Store::Directory(_))) {
            problem.advice = std::mem::take(&mut problem.advice).run(
                "If the bucket refuses the key, correct it in /etc/ankusa/ankusa.env or the file that has it; the node keeps the old key until you reload",
                "sudo ankusa reload",
            );
        }
    }
}
