"""A FastAPI application that accepts only its public name and HTTPS."""

from urllib.parse import parse_qsl

import stripe
import uvicorn
from fastapi import FastAPI, Request, Response
from fastapi.middleware.httpsredirect import HTTPSRedirectMiddleware
from fastapi.middleware.trustedhost import TrustedHostMiddleware
from twilio.request_validator import RequestValidator

app = FastAPI()
app.add_middleware(HTTPSRedirectMiddleware)
app.add_middleware(TrustedHostMiddleware, allowed_hosts=["shop.example.com"])


@app.post("/{provider}/")
async def hook(provider: str, request: Request):
    body = (await request.body()).decode()
    if provider == "stripe":
        name = stripe.Webhook.construct_event(body, request.headers["stripe-signature"], "$secret").id
    elif RequestValidator("$secret").validate(str(request.url), dict(parse_qsl(body)), request.headers["x-twilio-signature"]):
        name = body
    else:
        return Response(status_code=403)
    print(request.url, name, flush=True)
    return Response(f"<Say>{name}</Say>", media_type="text/xml")


uvicorn.run(app, port=int("$port"), log_level="warning")
