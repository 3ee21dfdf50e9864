from django.db import models


class Order(models.Model):
    email = models.EmailField()
    product = models.CharField(max_length=20, choices={"tea": "Tea", "cups": "Cups", "kettle": "A kettle"})
    placed = models.DateTimeField(auto_now_add=True)
    status = models.CharField(max_length=20, default="placed")
