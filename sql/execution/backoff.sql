-- Computes the delay before the next attempt. The exponent is capped, so that no number of attempts overflows.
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
