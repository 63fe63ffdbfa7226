# frozen_string_literal: true

# Run this twice at the same time. The second run waits until the first has released the lock.
#     LOCKD_ENDPOINTS=127.0.0.1:2080 ruby -I lib sample.rb

require 'lockd'

endpoints = ENV.fetch('LOCKD_ENDPOINTS', '127.0.0.1:2080').split(',')
client = Lockd::Client.new(endpoints: endpoints, token: ENV['LOCKD_TOKEN'], ca_file: ENV['LOCKD_CACERT'])

client.lock('sample', ttl: 10, wait: 60, owner: 'sample.rb') do |lock|
  puts "held, token #{lock.token}"
  4.times do
    sleep 0.5 # a piece of the work
    lock.check!
  end
end
puts 'released'
