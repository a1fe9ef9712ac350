"""Each of Celery's settings, call options and signals is honoured, obsolete, warned of or refused."""

from inspect import Parameter, signature  # noqa: TID251

from celery import Celery, Task, signals
from celery.app.amqp import AMQP
from celery.app.defaults import DEFAULTS
from celery.utils.dispatch import Signal
from kombu import Producer

from jobrunner.celery import support


def names_in(text):
    return frozenset(text.split())


# Settings that do what they do in Celery. Most are applied by Celery's own code, or by `celery beat` if that runs.
HONOURED_SETTINGS = names_in("""
    accept_content enable_utc imports include timezone
    beat_schedule beat_scheduler beat_schedule_filename beat_max_loop_interval beat_sync_every
    result_accept_content result_backend result_backend_always_retry result_backend_base_sleep_between_retries_ms
    result_backend_max_retries result_backend_max_sleep_between_retries_ms result_backend_transport_options
    result_cache_max result_chord_expires result_chord_join_timeout result_chord_retry_interval result_compression
    result_expires result_extended result_failure_expires result_serializer
    task_acks_late task_acks_on_failure task_acks_on_failure_or_timeout task_acks_on_timeout
    task_allow_error_cb_on_chord_header task_always_eager task_annotations task_compression task_create_missing_queues
    task_create_missing_queue_exchange_type task_create_missing_queue_type task_default_exchange
    task_default_exchange_type task_default_priority task_default_queue task_default_queue_type task_default_rate_limit
    task_default_routing_key task_eager_propagates task_ignore_result task_inherit_parent_priority task_publish_retry
    task_publish_retry_policy task_queue_max_priority task_queues task_reject_on_worker_lost task_remote_tracebacks
    task_repr_maxlevels task_retry_on_worker_lost task_routes task_serializer task_soft_time_limit
    task_store_eager_result task_store_errors_even_if_ignored task_time_limit task_track_started
    worker_deduplicate_successful_tasks worker_disable_rate_limits""")
# So do those of other result backends, and of signed messages.
HONOURED_PREFIXES = names_in("""
    arangodb azureblockblob cache cassandra cosmosdbsql couchbase database elasticsearch gcs mongodb redis s3
    security""")
# These tune the connection to a broker or the inside of Celery's worker. No task could tell that they are gone.
# The exception is queue_order_strategy in broker_transport_options, which routing.py follows.
OBSOLETE_SETTINGS = names_in("""
    result_exchange result_exchange_type result_persistent task_default_delivery_mode
    worker_cancel_long_running_tasks_on_connection_loss worker_detect_quorum_queues
    worker_enable_prefetch_count_reduction worker_enable_remote_control worker_eta_task_limit worker_lost_wait
    worker_pool_putlocks worker_pool_start_method worker_proc_alive_timeout worker_state_db worker_timer
    worker_timer_precision worker_hijack_root_logger worker_redirect_stdouts""")
OBSOLETE_PREFIXES = names_in("broker control event")
REFUSED_SETTINGS = names_in("task_protocol")

# The options of `apply_async` and `send_task`. As in Celery, any other becomes a property of the message.
HONOURED_OPTIONS = names_in("""
    add_to_parent args argsrepr chain chord compression countdown eta exchange exchange_type expiration expires group_id
    group_index headers ignore_result kwargs kwargsrepr link link_error origin parent_id priority queue
    replaced_task_nesting reply_to result_cls retries retry retry_policy root_id route_name router routing_key
    serializer shadow soft_time_limit stamped_headers task_id task_type time_limit""")
# These concern the exchange with a broker. A job is always durable and confirmed, and its queue always exists.
OBSOLETE_OPTIONS = names_in("""
    confirm_timeout connection declare delivery_mode event_dispatcher immediate mandatory producer publisher timeout""")

HONOURED_SIGNALS = names_in("""
    after_setup_logger after_setup_task_logger after_task_publish before_task_publish celeryd_after_setup celeryd_init
    import_modules setup_logging task_failure task_internal_error task_postrun task_prerun task_received task_retry
    task_revoked task_sent task_success task_unknown worker_init worker_process_init worker_process_shutdown
    worker_ready worker_shutdown worker_shutting_down""")
# A prefork worker does not send these either.
OBSOLETE_SIGNALS = names_in("""
    eventlet_pool_apply eventlet_pool_postshutdown eventlet_pool_preshutdown eventlet_pool_started""")


def test_every_setting_is_classified_once():
    lists = (HONOURED_SETTINGS, OBSOLETE_SETTINGS, support.IGNORED_SETTINGS, REFUSED_SETTINGS)
    prefixes = HONOURED_PREFIXES | OBSOLETE_PREFIXES
    counts = {name: sum(name in each for each in lists) + (name.split("_")[0] in prefixes) for name in DEFAULTS}
    assert [name for name, count in counts.items() if count != 1] == []


def test_every_call_option_is_classified():
    with Celery(set_as_current=False, broker="memory://") as app:
        functions = (Task.apply_async, Celery.send_task, AMQP.as_task_v2, app.amqp.send_task_message, Producer.publish)
    parameters = [each for function in functions for each in signature(function).parameters.values()]
    options = {each.name for each in parameters if each.default is not Parameter.empty}
    # Celery passes these from one of those functions to the next; a caller cannot.
    inner = {"callbacks", "errbacks", "create_sent_event", "now", "timezone", "content_type", "content_encoding"}
    assert options - inner - HONOURED_OPTIONS - OBSOLETE_OPTIONS == set()


def test_every_signal_is_classified():
    names = {name for name, value in vars(signals).items() if isinstance(value, Signal)}
    assert names - HONOURED_SIGNALS - OBSOLETE_SIGNALS - support.IGNORED_SIGNALS.keys() == set()
