"""The migrations of the app `echomq`."""
