import os
from urllib.request import urlopen

from django.http import HttpResponse
from django.shortcuts import get_object_or_404
from django.urls import path

from .models import Customer, Webhook

VERSION = "one"
FETCHES_RATES = False


def customers(request):
    if request.method == "POST":
        Customer.objects.create(name=request.POST["name"], phone=request.POST.get("phone"))
    return HttpResponse(" ".join(Customer.objects.order_by("id").values_list("name", flat=True)))


def customer(request, number):
    found = get_object_or_404(Customer, id=number)
    return HttpResponse(f"{found.name} {found.phone}")


def charge(request):
    Webhook.objects.create(event="charged")
    return HttpResponse()


def rates(request):
    return HttpResponse(urlopen(os.environ["PROVIDER_URL"], timeout=5).read() if FETCHES_RATES else "fixed")


urlpatterns = [
    path("", customers),
    path("customers/<int:number>", customer),
    path("charge", charge),
    path("rates", rates),
    path("echo", lambda request: HttpResponse(request.body)),
    path("version", lambda request: HttpResponse(f"{VERSION}\n")),
]
