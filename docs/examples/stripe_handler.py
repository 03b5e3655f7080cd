"""An ordinary Stripe webhook handler. It works the same with or without a node in front of it."""

import os
from http.server import BaseHTTPRequestHandler, HTTPServer

import stripe

SECRET = os.environ["STRIPE_SECRET"]


class Handler(BaseHTTPRequestHandler):
    def do_POST(self) -> None:
        body = self.rfile.read(int(self.headers["Content-Length"]))
        try:
            event = stripe.Webhook.construct_event(body, self.headers["Stripe-Signature"], SECRET)
            status, text = 200, f"processed {event.type} {event.id}"
        except (ValueError, stripe.SignatureVerificationError) as error:
            status, text = 400, f"rejected: {error}"
        print(text, flush=True)
        self.send_response_only(status)
        self.send_header("Content-Length", str(len(text.encode())))
        self.end_headers()
        self.wfile.write(text.encode())


with HTTPServer(("127.0.0.1", 8080), Handler) as server:
    print("listening on 127.0.0.1:8080", flush=True)
    try:
        server.serve_forever()
    except KeyboardInterrupt:
        pass
