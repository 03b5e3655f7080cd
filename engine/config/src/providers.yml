# The settings that `provider: NAME` adds to a source, sorted by name. A value such as `$secret` is replaced by the
# source's key of that name. docs/guides/providers.md gives the reasons for the dedupe keys.
# `with_split` must be a preset's last key. Its settings replace the others if the source has `split`. Its
# `event_type` is relative to an element.
#
# `about` describes the provider. docs/reference/providers.md defines `checked`, `timeout`, `retries` and `replies`;
# omit what the provider does not document. providers/defaults.rs turns most of the other keys into defaults:
#   body_mib          The largest body, if it exceeds the default limit. A comment marks an estimate.
#   methods           The methods, if POST is not the only one.
#   sub_paths         The provider calls several paths of one handler.
#   final             The statuses after which the provider does not retry. `4xx` leaves out 408 and 429.
#   suspends          The provider never retries, and stops sending after a few failures in a row.
#   single_use_key    Only the dedupe key prevents the reuse of a signature, so it must not depend on the URL.
#   decisions         The requests whose answer the provider acts on. `decisions_when` is their expression.
#   rare_decisions    Most endpoints get none, so the automatic concurrency need not start low.
#   awaited           The `type` in the body of an event for whose response a person waits.
#   success_when      Accepts the response of the provider's SDK to an event without a listener.
#   own_url           Such requests that the preset does not recognize.
#   reply_timeout     The timeout of decisions, if it differs. `reply_headers` are those that the provider reads.
#   note              What else the provider relies on. `init` prints it.
#   headers           Added to a test hook. A value may contain {id}, {time} and {time_ms}. A signature or timestamp
#                     only shows the format, and is replaced when the hook is signed.
#   body              The JSON fields that the provider's SDKs require of a test hook. It may also contain {time_s}.
#   single_signature  Handlers expect one signature, so `sign_as: provider` uses only the first secret.

adyen:
  about: { checked: library, retries: 30d, own_url: relayed authorisations }
  verify:
    type: hmac
    secret: $secret
    secret_decode: hex
    encoding: base64
    for_each: notificationItems
    signature_from: json:NotificationRequestItem.additionalData.hmacSignature
    signed: "{json:NotificationRequestItem.pspReference}:\
      {json:NotificationRequestItem.originalReference}:\
      {json:NotificationRequestItem.merchantAccountCode}:\
      {json:NotificationRequestItem.merchantReference}:\
      {json:NotificationRequestItem.amount.value}:\
      {json:NotificationRequestItem.amount.currency}:\
      {json:NotificationRequestItem.eventCode}:\
      {json:NotificationRequestItem.success}"
  dedupe: { preset: adyen }
  event_type: { json: notificationItems.0.NotificationRequestItem.eventCode }
  response: { status: 200, body: "[accepted]" }

airtable:
  about: { checked: documentation, timeout: 25s, retries: 24h }
  verify:
    type: hmac
    secret: $secret
    signature_header: x-airtable-content-mac
    secret_decode: whsec_base64
    sig_prefix: hmac-sha256=
  dedupe: { body: sha256 }
  response: { status: 200, body: "" }

azure_event_grid:
  about:
    checked: documentation
    timeout: 30s
    retries: 24h
    final: "400, 401, 403, 413"
    headers: { aeg-event-type: Notification }
  verify: { type: bearer, secret: $secret, from: "query:token" }
  dedupe: { body: sha256 }
  response: { status: 200 }
  handshakes:
    - when: header:aeg-event-type=SubscriptionValidation
      content_type: application/json
      body: '{"validationResponse":"{json:0.data.validationCode}"}'
    # For the CloudEvents schema.
    - method: OPTIONS
      verified: true
      headers: { WebHook-Allowed-Origin: "{header:webhook-request-origin}", WebHook-Allowed-Rate: "*" }
  with_split:
    split: { json: $ }
    dedupe: { parts: [{ json: id }, { body: sha256 }] }
    event_type: { json: eventType }

bitbucket:
  # The retries follow at once, so their period is an estimate.
  about: { checked: third parties, retries: 1m }
  verify: { type: hmac, secret: $secret, signature_header: x-hub-signature, sig_prefix: sha256= }
  dedupe: { parts: [{ header: x-request-uuid }, { body: sha256 }] }
  event_type: { header: X-Event-Key }
  response: { status: 200 }

box:
  about:
    checked: library
    retries: 1h
    headers:
      box-delivery-id: "{id}"
      box-delivery-timestamp: "{time}"
      box-signature-algorithm: HmacSHA256
      box-signature-version: 1
  verify:
    type: hmac
    secret: $secret
    signature_from: ["header:box-signature-primary", "header:box-signature-secondary"]
    timestamp_header: box-delivery-timestamp
    signed: "{body}{ts}"
    encoding: base64
    tolerance_seconds: 600
  dedupe: { parts: [{ json: id }, { body: sha256 }] }
  event_type: { json: trigger }
  response: { status: 200 }

calendly:
  about: { checked: documentation, timeout: 15s, retries: 24h, single_signature: true }
  verify: { type: hmac, secret: $secret, signature_header: calendly-webhook-signature, parse: csv_pairs, signed: "{ts}.{body}" }
  dedupe: { body: sha256 }
  event_type: { json: event }
  response: { status: 200 }

chargebee:
  about:
    checked: documentation
    retries: 3d
    body: '{"object":"event","api_version":"v2","occurred_at":{time_s},"content":{}}'
  verify: { type: basic, username: $username, password: $secret }
  dedupe: { parts: [{ json: id }, { body: sha256 }], except: [webhook_status, webhook_failure_reason, webhooks] }
  event_type: { json: event_type }
  response: { status: 200 }

checkout:
  about: { checked: documentation, retries: 30h, own_url: relayed authorizations of issued cards }
  verify: { type: hmac, secret: $secret, signature_header: cko-signature }
  dedupe: { json: id }
  event_type: { json: type }
  response: { status: 200 }

circleci:
  about: { checked: documentation, single_signature: true }
  verify: { type: hmac, secret: $secret, signature_header: circleci-signature, parse: csv_pairs }
  dedupe: { parts: [{ json: id }, { body: sha256 }] }
  event_type: { json: type }
  response: { status: 200 }

clerk:
  about:
    checked: library
    retries: 28h
    body: '{"object":"event","data":{}}'
  verify: { type: standard_webhooks, secret: $secret }
  dedupe: { preset: standard_webhooks }
  event_type: { json: type }
  response: { status: 200 }

contentful:
  about:
    checked: library
    retries: 1m
    final: 4xx
    methods: "POST, PUT, PATCH, DELETE, GET"
    own_url: app actions
    headers: { x-contentful-timestamp: "{time_ms}" }
  verify:
    type: hmac
    secret: $secret
    signature_header: x-contentful-signature
    timestamp_header: x-contentful-timestamp
    signed: "{method}\n{path_escaped}\n{headers:x-contentful-signed-headers}\n{body}"
  dedupe: { parts: [{ header: x-contentful-idempotency-key }, { body: sha256 }] }
  event_type: { header: X-Contentful-Topic }
  response: { status: 200 }

# It is unknown whether a retry has a new timestamp.
customerio:
  about: { checked: third parties, retries: 7d }
  verify:
    type: hmac
    secret: $secret
    signature_header: x-cio-signature
    timestamp_header: x-cio-timestamp
    signed: "v0:{ts}:{body}"
    tolerance_seconds: 24h
  dedupe: { parts: [{ json: event_id }, { body: sha256 }] }
  event_type: { json: metric }
  response: { status: 200 }

discord:
  about:
    checked: library
    timeout: 3s
    retries: 10m
    decisions: interactions
    decisions_when: body.type in [2, 3, 4, 5]
    rare_decisions: true
  verify: &discord
    type: ed25519
    public_key: $public_key
    signature_header: x-signature-ed25519
    timestamp_header: x-signature-timestamp
    signed: "{ts}{body}"
    tolerance_seconds: 900
  dedupe: { header: x-signature-ed25519 }
  event_type: { json: event.type }
  response: { status: 204, content_type: application/json }
  handshakes:
    - { when: "json:type=0", status: 204, content_type: application/json }
    # Type 1 is the PING of an interactions endpoint, but also the type of every webhook event.
    - &pong
      when: ["json:type=1", "!json:event"]
      content_type: application/json
      body: '{"type":1}'

discord_interactions:
  about:
    checked: library
    timeout: 3s
    decisions: interactions
    decisions_when: body.type in [2, 3, 4, 5]
  verify: *discord
  dedupe: { json: id }
  response: { status: 200, content_type: application/json, body: '{"type":5}' }
  handshakes: [*pong]

docusign:
  about: { checked: code, retries: 15d, body_mib: 40 }
  verify:
    type: hmac
    secret: $secret
    # There is one header for each key of the account.
    signature_from: ["header:x-docusign-signature-1", "header:x-docusign-signature-2", "header:x-docusign-signature-3"]
    encoding: base64
  dedupe: { body: sha256, except: [retryCount] }
  event_type: { json: event }
  response: { status: 200 }

# Different events can have the same body, so there is no dedupe key.
dropbox:
  about: { checked: third parties }
  verify: { type: hmac, secret: $secret, signature_header: x-dropbox-signature }
  response: { status: 200 }
  handshakes:
    - { method: GET, when: "query:challenge", body: "{query:challenge}" }

# A body can contain the audio of a whole call. Its size is an estimate.
elevenlabs:
  # Retries are off by default.
  about: { checked: code, retries: never, single_signature: true, own_url: tool calls and conversation initiation, body_mib: 50 }
  verify:
    type: hmac
    secret: $secret
    signature_header: elevenlabs-signature
    parse: csv_pairs
    signed: "{ts}.{body}"
    sig_key: v0
    tolerance_seconds: 30m
  dedupe: { body: sha256 }
  event_type: { json: type }
  response: { status: 200 }

fusionauth:
  about:
    checked: documentation
    timeout: 2s
    decisions: logins and token refreshes
    decisions_when: >-
      body.event.type in ["user.login.success", "user.login.new-device", "user.login.suspicious",
      "user.password.breach", "jwt.refresh"]
    own_url: other events that you have made transactional
    note: If you have raised the webhook's read timeout, raise reply_timeout_ms too.
  verify: { type: jwt, secret: $secret, header: x-fusionauth-signature-jwt, scheme: "", body_hash_claim: request_body_sha256 }
  dedupe: { parts: [{ json: event.id }, { json: event.type }] }
  event_type: { json: event.type }
  response: { status: 200 }

gitea:
  about: { checked: code, retries: never, headers: { x-gitea-signature: "" } }
  verify: { type: hmac, secret: $secret, signature_header: x-hub-signature-256, sig_prefix: sha256= }
  dedupe: { parts: [{ header: x-gitea-delivery }, { body: sha256 }] }
  event_type: { header: X-Gitea-Event }
  response: { status: 200 }

github:
  about:
    checked: library
    timeout: 10s
    retries: never
    body_mib: 25
    headers: { x-github-delivery: "{id}", x-github-event: ankusa.test }
  verify: { type: github, secret: $secret }
  dedupe: { parts: [{ header: x-github-delivery }, { body: sha256 }] }
  event_type: { header: X-GitHub-Event }

gitlab:
  about:
    checked: documentation
    retries: never
    suspends: true
    body_mib: 25
    note: GitLab can suspend a webhook after four failures in a row, and sends none of the events of that time.
  verify: { type: bearer, secret: $secret, header: x-gitlab-token, scheme: "" }
  # A resend comes from GitLab's log, in which e-mail addresses are redacted.
  dedupe: { header: idempotency-key, on_mismatch: ignore }
  event_type: { header: X-Gitlab-Event }

gocardless:
  about:
    checked: library
    body: '{"events":[]}'
  verify: { type: hmac, secret: $secret, signature_header: webhook-signature }
  dedupe: { body: sha256 }
  response: { status: 200 }
  with_split:
    split: { json: events }
    dedupe: { json: id }
    event_type: { parts: [{ json: resource_type }, { json: action }] }

google_pubsub:
  about: { checked: library, retries: 7d, body_mib: 14 }
  verify:
    type: jwt
    jwks_url: https://www.googleapis.com/oauth2/v3/certs
    issuer: ["https://accounts.google.com", accounts.google.com]
    audience: $audience
    # Every Google customer can obtain a token for any audience.
    claims: { email: $service_account, email_verified: "true" }
  # Retries differ in deliveryAttempt.
  dedupe: { parts: [{ json: subscription }, { json: message.messageId }], on_mismatch: ignore }
  response: { status: 200 }

hubspot:
  about: { checked: library, timeout: 5s, retries: 24h, own_url: workflow actions and the data requests of cards }
  verify:
    type: hmac
    secret: $secret
    signature_header: x-hubspot-signature-v3
    timestamp_header: x-hubspot-request-timestamp
    signed: "{method}{url}{body}{ts}"
    encoding: base64
  response: { status: 200 }
  with_split:
    split: { json: $ }
    dedupe: { parts: [{ json: eventId }, { body: sha256 }], except: [attemptNumber] }
    event_type: { json: subscriptionType }

intercom:
  about: { checked: documentation, timeout: 5s, retries: 1m, final: 410, own_url: Canvas Kit requests }
  verify: { type: hmac, secret: $secret, signature_header: x-hub-signature, hash: sha1, sig_prefix: sha1= }
  dedupe: { parts: [{ json: id }, { body: sha256 }], except: [delivery_attempts, delivery_status, delivered_at, first_sent_at] }
  event_type: { json: topic }
  response: { status: 200 }

# A body contains the whole issue. Its size is an estimate.
jira:
  about: { checked: third parties, retries: 30m, body_mib: 25 }
  verify: { type: hmac, secret: $secret, signature_header: x-hub-signature, sig_prefix: sha256= }
  dedupe: { parts: [{ header: x-atlassian-webhook-identifier }, { body: sha256 }] }
  event_type: { json: webhookEvent }
  response: { status: 200 }

launchdarkly:
  # There is one retry, whose delay is an estimate.
  about: { checked: documentation, retries: 1m }
  verify: { type: hmac, secret: $secret, signature_header: x-ld-signature }
  dedupe: { parts: [{ json: _id }, { body: sha256 }] }
  event_type: { json: kind }
  response: { status: 200 }

lemon_squeezy:
  about: { checked: code, retries: 155s }
  verify: { type: hmac, secret: $secret, signature_header: x-signature }
  dedupe: { body: sha256 }
  event_type: { json: meta.event_name }
  response: { status: 200 }

line:
  about:
    checked: library
    # Redelivery is off by default.
    retries: never
    body: '{"destination":"U00000000000000000000000000000000","events":[]}'
  verify: { type: hmac, secret: $secret, signature_header: x-line-signature, encoding: base64 }
  dedupe: { body: sha256, except: ["events.*.deliveryContext.isRedelivery"] }
  response: { status: 200 }
  with_split:
    split: { json: events }
    dedupe: { json: webhookEventId, except: [deliveryContext.isRedelivery], on_mismatch: warn }
    handshakes:
      - { when: ["json:events=[]"] }
    event_type: { json: type }

linear:
  about: { checked: library, timeout: 5s, retries: 7h, headers: { linear-delivery: "{id}" } }
  verify:
    type: hmac
    secret: $secret
    signature_header: linear-signature
    timestamp_from: json:webhookTimestamp
    # Retries after 1 minute, 1 hour and 6 hours are reported to repeat the timestamp.
    tolerance_seconds: 8h
  dedupe: { body: sha256 }
  event_type: { json: type }
  response: { status: 200 }

mailgun:
  about: { checked: documentation, retries: 8h, final: 406, single_use_key: true }
  verify:
    type: hmac
    secret: $secret
    signature_from: ["json:signature.signature", "json:signature.parent-signature"]
    timestamp_from: json:signature.timestamp
    # Otherwise three digits could be moved from the token to the timestamp, giving a new dedupe key.
    timestamp_format: seconds
    signed: "{ts}{json:signature.token}"
    # Longer than the 8 hours for which Mailgun retries.
    tolerance_seconds: 12h
  dedupe: { json: signature.token }
  event_type: { json: event-data.event }
  response: { status: 200 }

meta: &meta
  about:
    checked: documentation
    retries: 36h
    own_url: the data requests of WhatsApp Flows
    body: '{"object":"page","entry":[]}'
  verify: { type: hmac, secret: $secret, signature_header: x-hub-signature-256, sig_prefix: sha256= }
  dedupe: { header: x-hub-signature-256 }
  response: { status: 200 }
  handshakes:
    - method: GET
      when: query:hub.mode=subscribe
      token: $verify_token
      compare_with: query:hub.verify_token
      body: "{query:hub.challenge}"
  with_split:
    split:
      json:
        - entry.*.changes.*.value.messages
        - entry.*.changes.*.value.statuses
        - entry.*.changes.*.value.errors
        - entry.*.messaging
        - entry.*.standby
        - "!entry.*.changes.*.value.contacts"
      keep_envelope: true
    dedupe: { body: sha256 }

microsoft_bot:
  about:
    checked: documentation
    timeout: 15s
    decisions: invoke activities and those that expect replies
    decisions_when: body.type == "invoke" or body.deliveryMode == "expectReplies"
  verify:
    type: jwt
    jwks_url: https://login.botframework.com/v1/.well-known/keys
    issuer: https://api.botframework.com
    audience: $audience
  # An edited message keeps its ID.
  dedupe: { parts: [{ json: id }, { body: sha256 }] }
  event_type: { json: type }
  response: { status: 200, body: "" }

microsoft_graph:
  about: { checked: documentation, timeout: 3s, retries: 4h }
  verify: { type: bearer, secret: $secret, for_each: value, from: "json:clientState" }
  response: { status: 202 }
  handshakes:
    - { when: "query:validationToken", verified: false, body: "{query:validationToken}" }
  with_split:
    split: { json: value, keep_envelope: true }
    event_type: { json: changeType }

mux:
  about: { checked: library, retries: 24h }
  verify: { type: hmac, secret: $secret, signature_header: mux-signature, parse: csv_pairs, signed: "{ts}.{body}" }
  # Retries differ in attempts.
  dedupe: { json: id, on_mismatch: ignore }
  event_type: { json: type }
  response: { status: 200 }

netlify:
  about: { checked: documentation }
  verify: { type: jwt, secret: $secret, header: x-webhook-signature, scheme: "", issuer: netlify, body_hash_claim: sha256 }
  dedupe: { parts: [{ header: x-netlify-event }, { body: sha256 }] }
  event_type: { header: X-Netlify-Event }
  response: { status: 200 }

notion:
  about: { checked: library, retries: 24h }
  verify: { type: hmac, secret: $secret, signature_header: x-notion-signature, sig_prefix: sha256= }
  # Retries differ in attempt_number.
  dedupe: { parts: [{ json: id }, { json: subscription_id }], on_mismatch: ignore }
  event_type: { json: type }
  response: { status: 200 }

okta:
  about:
    checked: documentation
    timeout: 3s
    # There is one retry, whose delay is an estimate.
    retries: 1m
    final: 4xx
    decisions: inline hooks
    decisions_when: body.eventType is matching('^com[.]okta[.]') and body.eventType != "com.okta.event_hook"
    rare_decisions: true
  verify: { type: bearer, secret: $secret, scheme: "" }
  dedupe: { body: sha256 }
  response: { status: 200, body: "" }
  handshakes:
    - method: GET
      when: header:x-okta-verification-challenge
      content_type: application/json
      body: '{"verification":"{header:x-okta-verification-challenge}"}'
  with_split:
    split: { json: data.events }
    dedupe: { parts: [{ json: uuid }, { body: sha256 }] }
    event_type: { json: eventType }

openai:
  about:
    checked: library
    retries: 3d
    decisions: incoming calls
    decisions_when: body.type == "realtime.call.incoming"
    rare_decisions: true
    body: '{"id":"{id}","object":"event","created_at":{time_s},"data":{"id":"{id}"}}'
  verify: { type: standard_webhooks, secret: $secret }
  dedupe: { preset: standard_webhooks }
  event_type: { json: type }
  response: { status: 200 }

paddle:
  about:
    checked: library
    timeout: 5s
    retries: 3d
    body: '{"notification_id":"{id}","occurred_at":"{time}","data":{}}'
  verify:
    type: hmac
    secret: $secret
    signature_header: paddle-signature
    parse: csv_pairs
    sig_key: h1
    signed: "{ts}:{body}"
  # A replayed notification has a new notification_id.
  dedupe: { json: event_id, on_mismatch: ignore }
  event_type: { json: event_type }
  response: { status: 200 }

pagerduty:
  about: { checked: code, timeout: 5s, retries: 48h, final: 4xx }
  verify: { type: hmac, secret: $secret, signature_header: x-pagerduty-signature, parse: csv_pairs }
  dedupe: { json: event.id }
  event_type: { json: event.event_type }
  response: { status: 200 }

paypal:
  about: { checked: library, retries: 3d, own_url: shipping callbacks }
  verify:
    type: rsa
    audience: $webhook_id
    signature_header: paypal-transmission-sig
    signed: "{header:paypal-transmission-id}|{header:paypal-transmission-time}|{audience}|{body_crc32}"
    encoding: base64
    certificate_from: header:paypal-cert-url
    certificate_urls:
      - https://api.paypal.com/v1/notifications/certs/
      - https://api-m.paypal.com/v1/notifications/certs/
      - https://api.sandbox.paypal.com/v1/notifications/certs/
      - https://api-m.sandbox.paypal.com/v1/notifications/certs/
  # The simulator gives events of different types the same ID.
  dedupe: { parts: [{ json: id }, { json: event_type }] }
  event_type: { json: event_type }
  response: { status: 200 }

# Different events might have the same body, so there is no dedupe key.
paystack:
  about: { checked: documentation, timeout: 30s, retries: 3d }
  verify: { type: hmac, secret: $secret, signature_header: x-paystack-signature, hash: sha512 }
  event_type: { json: event }
  response: { status: 200 }

# Different events can have the same body, so there is no dedupe key.
plaid:
  about: { checked: documentation, timeout: 10s, retries: 24h }
  verify: { type: jwt, jwks: $jwks, algorithms: ES256, header: plaid-verification, scheme: "", body_hash_claim: request_body_sha256 }
  event_type: { json: webhook_code }
  response: { status: 200 }

postmark:
  # Only inbound mail is retried for longer.
  about: { checked: documentation, retries: 51m, final: 403, body_mib: 50 }
  verify: { type: basic, username: $username, password: $secret }
  dedupe: { body: sha256 }
  event_type: { json: RecordType }
  response: { status: 200 }

pusher:
  about:
    checked: library
    timeout: 4s
    retries: 5m
    note: >-
      Pusher's libraries also check the app key. Add it to a test hook with `ankusa send -H 'X-Pusher-Key: KEY'`.
    body: '{"time_ms":{time_ms},"events":[]}'
  verify: { type: hmac, secret: $secret, signature_header: x-pusher-signature }
  dedupe: { body: sha256 }
  response: { status: 200 }

razorpay:
  about: { checked: library, timeout: 5s, retries: 24h }
  verify: { type: hmac, secret: $secret, signature_header: x-razorpay-signature }
  dedupe: { header: x-razorpay-event-id }
  event_type: { json: event }
  response: { status: 200 }

recurly:
  about: { checked: code, timeout: 5s, headers: { recurly-signature: "{time_ms}," } }
  verify: { type: hmac, secret: $secret, signature_header: recurly-signature, parse: positional, signed: "{ts}.{body}" }
  dedupe: { parts: [{ header: recurly-notification-id }, { body: sha256 }] }
  event_type: { parts: [{ json: object_type }, { json: event_type }] }
  response: { status: 200 }

# A body can contain logs, and files as data URLs. Its size is an estimate.
replicate:
  about: { checked: library, retries: 1m, body_mib: 25 }
  verify: { type: standard_webhooks, secret: $secret }
  dedupe: { preset: standard_webhooks }
  event_type: { json: status }
  response: { status: 200 }

resend:
  about: { checked: library, retries: 28h }
  verify: { type: standard_webhooks, secret: $secret }
  dedupe: { preset: standard_webhooks }
  event_type: { json: type }
  response: { status: 200 }

# It is unknown whether a retry has a new timestamp.
# A body contains the whole document. Its size is an estimate.
sanity:
  about:
    checked: library
    timeout: 30s
    retries: 1m
    single_signature: true
    headers: { sanity-webhook-signature: "t={time_ms},v1=" }
    final: 4xx
    methods: "POST, PUT, PATCH, DELETE, GET"
    body_mib: 25
  verify:
    type: hmac
    secret: $secret
    signature_header: sanity-webhook-signature
    parse: csv_pairs
    signed: "{ts}.{body}"
    encoding: base64url
    tolerance_seconds: 24h
  dedupe: { parts: [{ header: idempotency-key }, { body: sha256 }] }
  event_type: { header: Sanity-Operation }
  response: { status: 200 }

segment:
  about: { checked: documentation, timeout: 5s, retries: 4h }
  verify: { type: hmac, secret: $secret, signature_header: x-signature, hash: sha1 }
  dedupe: { parts: [{ json: messageId }, { body: sha256 }] }
  event_type: { json: type }
  response: { status: 200 }

# Inbound Parse sends mail with its attachments.
sendgrid:
  about: { checked: library, retries: 24h, body_mib: 30 }
  verify:
    type: ecdsa
    public_key: $public_key
    signature_header: x-twilio-email-event-webhook-signature
    signed: "{header:x-twilio-email-event-webhook-timestamp}{body}"
    encoding: base64
  dedupe: { body: sha256 }
  response: { status: 200 }
  with_split:
    split: { json: $ }
    dedupe: { parts: [{ json: sg_event_id }, { body: sha256 }] }
    event_type: { json: event }

sentry:
  about:
    checked: code
    timeout: 1s
    methods: POST, GET
    sub_paths: true
    reply_timeout: 30s
    decisions: the requests of UI components
    decisions_when: headers.sentry_app_signature and not headers.sentry_hook_resource
    note: >-
      The uri of a UI component replaces the path of the webhook URL, so start it with the source's path. With
      --sign-as provider, the rest is appended to your handler's URL.
  verify:
    type: hmac
    secret: $secret
    # The second is on the requests of an integration's UI components, such as an alert action.
    signature_from: ["header:sentry-hook-signature", "header:sentry-app-signature"]
  dedupe: { parts: [{ header: request-id }, { body: sha256 }] }
  event_type: { header: Sentry-Hook-Resource }
  response: { status: 200 }

shopify:
  about:
    checked: library
    timeout: 5s
    retries: 4h
    headers:
      x-shopify-api-version: unstable
      x-shopify-shop-domain: example.myshopify.com
      x-shopify-topic: ankusa.test
      x-shopify-triggered-at: "{time}"
      x-shopify-webhook-id: "{id}"
    own_url: carrier rates and Flow actions
  verify: { type: shopify, secret: $secret }
  dedupe: { preset: shopify }
  event_type: { header: X-Shopify-Topic }
  response: { status: 200 }

slack:
  about:
    checked: library
    timeout: 3s
    retries: 6m
    decisions: commands and interactions
    decisions_when: raw is matching('^[a-z_]+=')
    note: The node ignores X-Slack-No-Retry, and does not follow or return redirects.
    success_when: status < 300 or (status == 404 and body.error in ["unhandled request", "no handler found"])
    body: '{"type":"event_callback","team_id":"T0","api_app_id":"A0","event_time":{time_s}}'
  verify: { type: slack, secret: $secret }
  dedupe: { parts: [{ json: event_id }, { body: sha256 }] }
  event_type: { json: event.type }
  response: { status: 200, body: "" }

sns:
  about: { checked: library, retries: 1m, final: 4xx }
  verify:
    type: rsa
    hash: sha1_or_sha256
    audience: $topic_arn
    audience_from: json:TopicArn
    signature_from: json:Signature
    signed: "{json_lines:Message,MessageId,Subject,SubscribeURL,Timestamp,Token,TopicArn,Type}"
    encoding: base64
    certificate_from: json:SigningCertURL
    certificate_urls:
      - https://sns.{aws_region}.amazonaws.com/
      - https://sns.{aws_region}.amazonaws.com.cn/
  dedupe: { json: MessageId }
  response: { status: 200 }
  handshakes:
    - { when: "json:Type=SubscriptionConfirmation", confirm_from: "json:SubscribeURL" }

square:
  about: { checked: library, retries: 24h }
  verify:
    type: hmac
    secret: $secret
    signature_header: x-square-hmacsha256-signature
    signed: "{url}{body}"
    encoding: base64
  dedupe: { parts: [{ json: event_id }, { body: sha256 }] }
  event_type: { json: type }
  response: { status: 200 }

standard_webhooks:
  about: { checked: library, final: 410, own_url: hooks whose sender acts on the answer (such as Supabase's auth hooks) }
  verify: { type: standard_webhooks, secret: $secret }
  dedupe: { preset: standard_webhooks }
  event_type: { json: type }

stripe:
  about:
    checked: library
    retries: 3d
    reply_timeout: 2s
    reply_headers: stripe-version
    decisions: Stripe Issuing authorizations
    decisions_when: body.type == "issuing_authorization.request"
    rare_decisions: true
    awaited: checkout.session.completed
    body: >-
      {"object":"event","api_version":"2025-09-30.clover","created":{time_s},"livemode":false,"pending_webhooks":1,
      "request":{"id":null,"idempotency_key":null},"data":{"object":{"id":"{id}","object":"ankusa.test"}}}
  verify: { type: stripe, secret: $secret }
  dedupe: { preset: stripe, on_mismatch: ignore }
  event_type: { json: type }

# Each sender chooses where its payloads have the event type.
svix:
  about: { checked: library, timeout: 15s, retries: 28h }
  verify: { type: standard_webhooks, secret: $secret }
  dedupe: { preset: standard_webhooks }

telegram:
  about:
    checked: documentation
    replies: Bot API calls
    timeout: 60s
    decisions: inline, shipping and pre-checkout queries
    decisions_when: body.inline_query or body.shipping_query or body.pre_checkout_query
    note: A reply that uploads a file may need a higher max_response_bytes in the sink.
    body: '{"update_id":{time_s}}'
  verify: { type: bearer, secret: $secret, header: x-telegram-bot-api-secret-token, scheme: "" }
  dedupe: { parts: [{ json: update_id }, { body: sha256 }] }
  response: { status: 200, body: "" }

telnyx:
  about: { checked: library, own_url: TeXML and call control }
  verify:
    type: ed25519
    public_key: $public_key
    signature_header: telnyx-signature-ed25519
    timestamp_header: telnyx-timestamp
    signed: "{ts}|{body}"
    encoding: base64
  # Retries differ in meta.
  dedupe: { json: data.id, on_mismatch: ignore }
  event_type: { json: data.event_type }
  response: { status: 200 }

trello:
  about: { checked: third parties, retries: 210s }
  verify: { type: hmac, secret: $secret, signature_header: x-trello-webhook, hash: sha1, signed: "{body}{url}", encoding: base64 }
  dedupe: { parts: [{ json: action.id }, { body: sha256 }] }
  event_type: { json: action.type }
  response: { status: 200 }

twilio:
  about:
    checked: library
    timeout: 15s
    retries: never
    replies: TwiML
    methods: POST, GET
    sub_paths: true
    reply_headers: location
    decisions: calls in progress, task assignments and pre-event webhooks
    decisions_when: >-
      (body.CallSid and body.CallStatus not in ["completed", "busy", "failed", "no-answer", "canceled"]
      and (body.CallStatus or not body.AnsweredBy)
      and not (body.CallbackSource or body.StatusCallbackEvent or body.RecordingStatus or body.StreamEvent
      or body.TranscriptionStatus or body.TranscriptionEvent))
      or (body.ReservationSid and not body.EventType)
      or (body.EventType and body.EventType is matching('^on[A-Za-z]+(Add|Update|Remove)$'))
    note: >-
      Relative URLs in TwiML and in redirects will not reach your handler, because Twilio resolves them against the
      node's URL. Use absolute URLs. Cookies are not passed in either direction.
  verify:
    type: hmac
    secret: $secret
    hash: sha1_or_sha256
    signature_header: x-twilio-signature
    signed: "{url}{form}"
    body_hash_from: query:bodySHA256
    encoding: base64
  dedupe: { header: i-twilio-idempotency-token }
  response:
    status: 200
    content_type: text/xml
    body: <?xml version="1.0" encoding="UTF-8"?><Response/>

twitch:
  about: { checked: code, headers: { twitch-eventsub-message-type: notification } }
  verify:
    type: hmac
    secret: $secret
    signature_header: twitch-eventsub-message-signature
    timestamp_header: twitch-eventsub-message-timestamp
    sig_prefix: sha256=
    signed: "{header:twitch-eventsub-message-id}{ts}{body}"
    tolerance_seconds: 600
  dedupe: { header: twitch-eventsub-message-id }
  event_type: { header: Twitch-Eventsub-Subscription-Type }
  response: { status: 200 }
  handshakes:
    - { when: "header:twitch-eventsub-message-type=webhook_callback_verification", body: "{json:challenge}" }

typeform:
  about: { checked: third parties, retries: 10h, final: "404, 410" }
  verify: { type: hmac, secret: $secret, signature_header: typeform-signature, sig_prefix: sha256=, encoding: base64 }
  dedupe: { parts: [{ json: event_id }, { body: sha256 }] }
  event_type: { json: event_type }
  response: { status: 200 }

vercel:
  about: { checked: third parties, timeout: 30s, retries: 24h }
  verify: { type: hmac, secret: $secret, signature_header: x-vercel-signature, hash: sha1 }
  dedupe: { parts: [{ json: id }, { body: sha256 }] }
  event_type: { json: type }
  response: { status: 200 }

# Different events might have the same body, so there is no dedupe key.
webflow:
  about: { checked: library, retries: 30m, headers: { x-webflow-timestamp: "{time_ms}" } }
  verify:
    type: hmac
    secret: $secret
    signature_header: x-webflow-signature
    timestamp_header: x-webflow-timestamp
    signed: "{ts}:{body}"
  event_type: { json: triggerType }
  response: { status: 200 }

whatsapp:
  about:
    checked: documentation
    retries: 7d
    own_url: the data requests of Flows
    body: '{"object":"whatsapp_business_account","entry":[]}'
  <<: *meta

woocommerce:
  about: { checked: code, retries: never, suspends: true }
  verify: { type: hmac, secret: $secret, signature_header: x-wc-webhook-signature, encoding: base64 }
  # All deliveries of a webhook within one second have the same ID.
  dedupe: { parts: [{ header: x-wc-webhook-delivery-id }, { body: sha256 }] }
  event_type: { header: X-WC-Webhook-Topic }
  response: { status: 200 }
  handshakes:
    - { when: ["!header:x-wc-webhook-topic", "form:webhook_id"], verified: false }

workos:
  about:
    checked: library
    retries: 3d
    single_signature: true
    reply_timeout: 3s
    decisions: actions
    decisions_when: body.object in ["authentication_action_context", "user_registration_action_context"]
    rare_decisions: true
    headers: { workos-signature: "t={time_ms}, v1=" }
    body: '{"created_at":"{time}","data":{}}'
  verify: { type: hmac, secret: $secret, signature_header: workos-signature, parse: csv_pairs, signed: "{ts}.{body}" }
  dedupe: { parts: [{ json: id }, { body: sha256 }] }
  event_type: { json: event }
  response: { status: 200 }

xero:
  about: { checked: documentation, retries: 24h }
  verify: { type: hmac, secret: $secret, signature_header: x-xero-signature, encoding: base64 }
  dedupe: { body: sha256, except: [entropy] }
  response: { status: 200, body: "", empty_401: true }
  handshakes:
    - { when: ["json:lastEventSequence=0", "!json:events.0"] }
  with_split:
    split: { json: events }
    dedupe: { parts: [{ json: resourceId }, { body: sha256 }] }
    event_type: { parts: [{ json: eventCategory }, { json: eventType }] }

# It is unknown whether a retry has a new timestamp.
zendesk:
  about:
    checked: documentation
    methods: "POST, PUT, PATCH, DELETE, GET"
    headers: { x-zendesk-webhook-signature-timestamp: "{time}" }
  verify:
    type: hmac
    secret: $secret
    signature_header: x-zendesk-webhook-signature
    timestamp_header: x-zendesk-webhook-signature-timestamp
    signed: "{ts}{body}"
    encoding: base64
    tolerance_seconds: 24h
  dedupe: { parts: [{ header: x-zendesk-webhook-invocation-id }, { body: sha256 }] }
  event_type: { json: type }
  response: { status: 200 }

zoom:
  about: { checked: code, retries: 85m }
  verify:
    type: hmac
    secret: $secret
    signature_header: x-zm-signature
    timestamp_header: x-zm-request-timestamp
    sig_prefix: v0=
    signed: "v0:{ts}:{body}"
    # Retries after 5, 20 and 60 minutes may repeat the timestamp.
    tolerance_seconds: 2h
  dedupe: { body: sha256 }
  event_type: { json: event }
  response: { status: 200 }
  handshakes:
    - when: json:event=endpoint.url_validation
      content_type: application/json
      body: '{"plainToken":"{json:payload.plainToken}","encryptedToken":"{hmac:json:payload.plainToken}"}'
