-- Computes how long a failed job waits before its next attempt. The delay is p_base_delay after the first attempt, and
-- doubles with each further one, up to p_max_delay. Random jitter is added on top of that, so that jobs that failed
-- together do not all retry together.
--
-- The caller passes the random number, which keeps this function immutable. The exponent is capped, so that no number
-- of attempts causes an overflow.
create or replace function mdm.backoff(
  p_attempts int,
  p_base_delay interval,
  p_max_delay interval,
  p_jitter double precision,
  p_random double precision)
returns interval
language plpgsql
immutable
parallel safe
as $$
declare
  v_seconds double precision := least(
    extract(epoch from p_base_delay)::double precision
      * power(2::double precision, least(greatest(p_attempts, 1) - 1, 62)),
    extract(epoch from p_max_delay)::double precision);
begin
  return make_interval(secs => v_seconds + p_random * p_jitter * v_seconds);
end
$$;

comment on function mdm.backoff(int, interval, interval, double precision, double precision) is
  'Returns the retry delay after p_attempts failures: min(base * 2^(attempts - 1), max), increased by the fraction '
  'p_jitter * p_random. p_random is between 0 and 1.';
