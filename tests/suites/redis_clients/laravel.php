<?php

// Provides the parts of a Laravel application that its cache locks need, from Debian's packages.

use Illuminate\Cache\CacheServiceProvider;
use Illuminate\Config\Repository;
use Illuminate\Container\Container;
use Illuminate\Redis\RedisServiceProvider;

// Returns an application whose cache is on this port of loopback. `$client` is phpredis or predis.
function application(string $client, int $port, int $database = 0): Container
{
    error_reporting(E_ALL & ~E_DEPRECATED); // Debian's Predis is older than its PHP.
    foreach (['Illuminate/Cache', 'Illuminate/Config', 'Illuminate/Container', 'Predis'] as $package) {
        require_once "$package/autoload.php";
    }
    $connection = ['host' => '127.0.0.1', 'port' => $port, 'database' => $database];
    $application = Container::setInstance(new Container());
    $application['config'] = new Repository([
        'cache' => ['default' => 'redis', 'stores' => ['redis' => ['driver' => 'redis']]],
        'database' => ['redis' => ['client' => $client, 'default' => $connection]],
    ]);
    (new CacheServiceProvider($application))->register();
    (new RedisServiceProvider($application))->register();
    return $application;
}

function config(array $settings): void
{
    Container::getInstance()['config']->set($settings);
}
