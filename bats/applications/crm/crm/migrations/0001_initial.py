from django.db import migrations, models

ID = ("id", models.AutoField(auto_created=True, primary_key=True, serialize=False, verbose_name="ID"))


class Migration(migrations.Migration):
    operations = (
        migrations.CreateModel("Customer", [ID, ("name", models.TextField()), ("phone", models.TextField(null=True))]),
        migrations.CreateModel("Webhook", [ID, ("event", models.TextField())]),
    )
