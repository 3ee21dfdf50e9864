from django.contrib import admin
from django.db import transaction
from django.forms import modelform_factory
from django.shortcuts import redirect, render
from django.urls import path

from shop.models import Order
from shop.tasks import charge

OrderForm = modelform_factory(Order, fields=["email", "product"])


def home(request):
    form = OrderForm(request.POST or None)
    if form.is_valid():
        with transaction.atomic():
            order = form.save()
            charge.enqueue(order.pk)  # sent after the commit, so the worker finds the row
        return redirect("/")
    return render(request, "home.html", {"form": form, "orders": Order.objects.order_by("-pk")[:20]})


urlpatterns = [path("", home), path("admin/", admin.site.urls)]
