"""Give each login what its process needs."""

from alembic import op

revision = "0002"
down_revision = "0001"


def upgrade() -> None:
    op.execute("""
        grant mdm_producer to catalog_web;
        grant execute on function
          mdm.create_tenant, mdm.set_app_schedule, mdm.get_app_schedules, mdm.change_app_schedule, mdm.preview_schedule,
          mdm.get_jobs, mdm.retry_job, mdm.set_tenant_limit, mdm.rename_tenant, mdm.cancel_and_purge_tenant
        to catalog_web;
        grant select, insert, update (plan), delete on accounts to catalog_web;
        grant select, insert, update on products to catalog_web;
        grant select on exports, staff to catalog_web;

        grant mdm_worker to catalog_worker;
        grant select, update (name) on accounts to catalog_worker;  -- locking a row needs update on some column
        grant select, update on products to catalog_worker;
        grant insert on exports to catalog_worker;

        grant mdm_admin to catalog_dashboard;

        -- The queue's roles belong to the server, so keep out the logins of its other databases.
        do $$ begin
          execute format('revoke connect on database %I from public', current_database());
          execute format(
            'grant connect on database %I to catalog_web, catalog_worker, catalog_dashboard', current_database());
        end $$
    """)
