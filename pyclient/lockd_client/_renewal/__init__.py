"""Lists a program's leases for its renewal process, which renews them while the program is busy (docs/adr/0056)."""
