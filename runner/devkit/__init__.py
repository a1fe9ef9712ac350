"""Tools for a checkout: the development server, the demo, the benchmarks and the manual. Not in the wheel."""
