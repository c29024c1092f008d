"""The shop's routes."""

from django.urls import path

from shop import views

urlpatterns = [
    path("products", views.list_products),
    path("orders", views.place_order),
    path("orders/<uuid:order>", views.show_order),
]
