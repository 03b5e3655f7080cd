"""A Django site with production settings. The file is also the configuration of gunicorn."""

import stripe
from django.conf import settings
from django.core.wsgi import get_wsgi_application
from django.http import HttpResponse
from django.urls import path
from django.views.decorators.csrf import csrf_exempt
from django.views.decorators.http import require_POST
from twilio.request_validator import RequestValidator

bind = "127.0.0.1:$port"
wsgi_app = "__config__:application"
settings.configure(
    DEBUG=False,
    SECRET_KEY="unused",
    ALLOWED_HOSTS=["shop.example.com"],
    SECURE_SSL_REDIRECT=True,
    SECURE_PROXY_SSL_HEADER=("HTTP_X_FORWARDED_PROTO", "https"),
    ROOT_URLCONF=__name__,
    MIDDLEWARE=[
        "django.middleware.security.SecurityMiddleware",
        "django.middleware.common.CommonMiddleware",
        "django.middleware.csrf.CsrfViewMiddleware",
    ],
)


@csrf_exempt
@require_POST
def hook(request, provider):
    if provider == "stripe":
        name = stripe.Webhook.construct_event(request.body, request.headers["stripe-signature"], "$secret").id
    elif RequestValidator("$secret").validate(request.build_absolute_uri(), request.POST, request.headers["x-twilio-signature"]):
        name = request.body.decode()
    else:
        return HttpResponse(status=403)
    print(request.build_absolute_uri(), name, flush=True)
    return HttpResponse(f"<Say>{name}</Say>", content_type="text/xml")


urlpatterns = [path("<provider>/", hook)]
application = get_wsgi_application()
