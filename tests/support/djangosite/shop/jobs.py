from django.db import connection, transaction

from jobrunner import Jobs

from .models import Order

jobs = Jobs()


@jobs.handler
def place_order(ctx, item: str):
    with transaction.atomic():
        Order.objects.create(item=item)
        ctx.finish(connection)


@jobs.handler
async def count_orders():
    return await Order.objects.acount()
