"""The sections of `run`. Each has a function `measure`, which yields its tables; `headline` quotes them."""
