from django.db import migrations, models

from ..jobs import place_order


class Migration(migrations.Migration):
    operations = (
        migrations.CreateModel("Order", [("id", models.BigAutoField(primary_key=True)), ("item", models.TextField())]),
        migrations.RunPython(lambda apps, schema_editor: place_order.enqueue("from a migration")),
    )
