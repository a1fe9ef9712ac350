"""A task's annotations may name what only type checkers import."""

from typing import TYPE_CHECKING

from celerykit import fates, shop_of

if TYPE_CHECKING:
    from celery import Task


def test_task_with_an_undefined_annotation_is_sent_and_run(dsn, conn):
    with shop_of(dsn) as shop:

        @shop.task(name="ship", bind=True)
        def ship(self: Task, order_id: int) -> int:
            return order_id

        shop.deploy()
        result = ship.delay(7)
        shop.work()
        assert result.get() == 7
    assert fates(conn) == [("ship", "done")]
