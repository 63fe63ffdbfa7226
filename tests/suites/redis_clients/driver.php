<?php

// Drives Laravel's cache lock. libraries.py describes the protocol.

require __DIR__ . '/laravel.php';

[, $variant, , $port] = $argv;
$stores = $clients = [];

while (($line = fgets(STDIN)) !== false) {
    $asked = json_decode($line);
    try {
        if ($asked->do === 'new') {
            $store = $stores["$asked->client/$asked->db"] ??= application($variant, (int) $port, $asked->db)['cache'];
            $name = $asked->names[0];
            $clients[$asked->client] = [$store, $name, $store->lock($name, intdiv($asked->ttl ?? 0, 1000))];
        }
        [$store, $name, $lock] = $clients[$asked->client];
        $answer = match ($asked->do) {
            'new' => null,
            'acquire' => $lock->get(),
            'release' => $lock->release(),
            'run' => $lock->get(fn () => 'ran'),
            'restore' => $store->restoreLock($name, $lock->owner())->release(),
            'force' => $lock->forceRelease(),
            'owned' => (fn () => $this->isOwnedByCurrentProcess())->call($lock), // It is public from Laravel 10.
        };
    } catch (Throwable $error) {
        $answer = ['error' => $error::class, 'message' => $error->getMessage()];
    }
    echo json_encode($answer), "\n";
}
