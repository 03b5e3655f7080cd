//! The incidents that take days.

use anyhow::{Context, Result, ensure};

use super::super::site::Site;
use super::calendar::{Calendar, GITHUB, STRIPE};
use super::{add_source, check, problems, request, run_check, send, settle};

const OF_STRIPE: &str = "--source pay";
const SLOW_RESTART: &str = "a restart took longer";

#[derive(Clone, Copy, Debug, PartialEq)]
enum Day {
    Ordinary,
    Deploy,
    Restart,
    Reboot,
    BrokenConnection,
    WrongSecret,
    WrongPath,
}

impl Day {
    fn of(number: u32) -> Day {
        match number {
            2 | 5 | 9 | 12 | 16 | 19 | 23 | 26 => Day::Deploy,
            3 | 13 | 24 => Day::Restart,
            7 | 21 => Day::Reboot,
            4 | 15 | 27 => Day::BrokenConnection,
            10 => Day::WrongSecret,
            18 => Day::WrongPath,
            _ => Day::Ordinary,
        }
    }

    /// What `status` must say, if the check fails.
    fn cause(self) -> Option<&'static str> {
        match self {
            Day::Ordinary | Day::Deploy | Day::Restart => None,
            Day::Reboot => Some("a node was stopped"),
            Day::BrokenConnection => Some("invalid or incomplete"),
            Day::WrongSecret => Some("failed verification"),
            Day::WrongPath => Some("got 404"),
        }
    }
}

/// An ordinary month with daily scanners, in which every real event arrives.
pub(super) fn month(site: &mut Site) -> Result<()> {
    let mut calendar = Calendar::start(site)?;
    for number in 1..=30 {
        let day = Day::of(number);
        play_day(&mut calendar, day)
            .and_then(|()| judge_day(calendar.site, day))
            .with_context(|| format!("day {number}, {day:?}"))?;
    }
    check(&calendar.site.node, "--since 30d", 0).map(drop)
}

fn play_day(calendar: &mut Calendar<'_>, day: Day) -> Result<()> {
    calendar.next_day()?;
    match day {
        Day::Deploy => calendar.site.handler().status = 503,
        Day::Restart => calendar.site.node.restart()?,
        Day::Reboot => calendar.stop_for(60)?,
        _ => {}
    }
    for source in [GITHUB, STRIPE] {
        calendar.send_event(source, day == Day::BrokenConnection)?;
        if day == Day::WrongSecret {
            calendar.send_wrong_signature(source)?;
        }
        if day == Day::WrongPath {
            let event = calendar
                .test_event(source)?
                .replace("/webhooks/", "/webhooks/my-");
            send(&calendar.site.node, &event, 404)?;
        }
        calendar.send_event(source, false)?;
    }
    for (line, status) in [
        ("POST /webhooks/code", 401),
        ("POST /webhooks/pay", 401),
        ("GET /webhooks/pay", 405),
        ("POST /webhooks/admin", 404),
        ("PUT /login.php", 404),
    ] {
        send(
            &calendar.site.node,
            &request(line, "authorization: Basic YTph\r\n", "{}"),
            status,
        )?;
    }
    calendar.site.handler().status = 200;
    calendar.site.until_complete()
}

fn judge_day(site: &Site, day: Day) -> Result<()> {
    let node = &site.node;
    let Some(cause) = day.cause() else {
        let (code, text) = run_check(node, "")?;
        // On a busy host, the restart can exceed a provider's timeout.
        if day == Day::Restart && text.contains(SLOW_RESTART) {
            return settle(node, SLOW_RESTART);
        }
        ensure!(code == 0, "the check fails: {text}");
        return Ok(());
    };
    if day != Day::WrongPath {
        let text = check(node, OF_STRIPE, 75)?;
        let advice = match day {
            Day::Reboot => "should arrive without a manual resend",
            _ => "only if the cause has ended",
        };
        ensure!(
            text.contains(advice),
            "Stripe's operator is not told that: {text}"
        );
    }
    check(node, "", 1)?;
    settle(node, cause)
}

/// One connection breaks each day for longer than Stripe retries, and then the host reboots.
pub(super) fn broken_connections(site: &mut Site) -> Result<()> {
    let mut calendar = Calendar::start(site)?;
    for _ in 0..6 {
        calendar.next_day()?;
        calendar.send_event(STRIPE, true)?;
        let text = check(&calendar.site.node, "", 75)?;
        ensure!(
            !text.contains("should") && !text.contains("to do"),
            "an event that always breaks looks harmless: {text}"
        );
    }
    calendar.stop_for(20)?;
    check(&site.node, OF_STRIPE, 75)?;
    site.until_complete()?;
    settle(&site.node, "invalid or incomplete")
}

/// Refusals that outlast Stripe's retries need a resend, even if their first days were settled.
pub(super) fn days_of_refusals(site: &mut Site) -> Result<()> {
    let mut calendar = Calendar::start(site)?;
    for expected in [75, 75, 75, 1] {
        calendar.next_day()?;
        calendar.send_wrong_signature(STRIPE)?;
        calendar.send_event(STRIPE, false)?;
        check(&calendar.site.node, "", expected)?;
        settle(&calendar.site.node, "failed verification")?;
    }
    // Every connection breaks, and no hook is accepted between them.
    for expected in [75, 75, 75, 75, 1] {
        calendar.next_day()?;
        let event = calendar.test_event(STRIPE)?;
        send(&calendar.site.node, &event[..event.len() - 9], 400)?;
        check(&calendar.site.node, "", expected)?;
    }
    Ok(())
}

/// One refusal, and days later more than the record has room for.
pub(super) fn distant_incidents(site: &mut Site) -> Result<()> {
    let mut calendar = Calendar::start(site)?;
    calendar.send_wrong_signature(STRIPE)?;
    (0..5).try_for_each(|_| calendar.next_day())?;
    for _ in 0..40 {
        calendar.advance(120)?;
        calendar.send_wrong_signature(STRIPE)?;
        calendar.send_event(STRIPE, false)?;
    }
    check(&site.node, "--since 3d --until 2d", 0)?;
    check(&site.node, "", 75)?;
    settle(&site.node, "failed verification")
}

/// Requests wait for six seconds, and the provider's timeout is unknown.
pub(super) fn slow_restart(site: &mut Site) -> Result<()> {
    add_source(&site.node, "desk", "provider: zendesk, secret: SECRET")?;
    site.node
        .variables
        .insert("ANKUSA_HTTP_LIMITS_REQUEST_DEADLINE_MS", "60000".into());
    Calendar::start(site)?.stop_for(6)?;
    check(&site.node, "--source desk", 1)?;
    ensure!(
        !problems(&site.node)?.contains("events_may_be_missed"),
        "a restart notifies the chat"
    );
    settle(&site.node, SLOW_RESTART)
}
