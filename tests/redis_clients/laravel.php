<?php

// Builds the Redis cache store of a Laravel application from Debian's packages.

use Illuminate\Cache\RedisStore;
use Illuminate\Redis\RedisManager;

function redisStore(string $client, int $port, int $database = 0): RedisStore
{
    require_once 'Illuminate/Cache/autoload.php';
    require_once 'Predis/autoload.php';
    $connection = ['host' => '127.0.0.1', 'port' => $port, 'database' => $database];
    return new RedisStore(new RedisManager(null, $client, ['default' => $connection]));
}
