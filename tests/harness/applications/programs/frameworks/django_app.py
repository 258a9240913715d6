"""Migrates and inserts rows with Django's ORM."""

import itertools
import os
import sys
import time

import django
from django.conf import settings
from django.db import Error, close_old_connections, connection, migrations, models, transaction
from django.db.migrations.executor import MigrationExecutor
from django.db.migrations.state import ProjectState
from psycopg.conninfo import conninfo_to_dict

# Django has no setting for a connection string.
options = conninfo_to_dict(os.environ["TARGET"])
database = {"ENGINE": "django.db.backends.postgresql", "NAME": options.pop("dbname")}
settings.configure(DATABASES={"default": database | {"OPTIONS": options}})
django.setup()


class CreateRows(migrations.Migration):
    operations = [migrations.CreateModel("Row", [("token", models.TextField(primary_key=True))])]


state = MigrationExecutor(connection).apply_migration(ProjectState(), CreateRows("0001", "django"))
Row = state.apps.get_model("django", "Row")

for number in itertools.count():
    try:
        with transaction.atomic():
            row = Row.objects.create(token=f"django-{number}")
        print(row.token, flush=True)
    except Error as error:
        print(error, file=sys.stderr)
    # As Django does after every request.
    close_old_connections()
    time.sleep(0.2)
