# frozen_string_literal: true

# The conformance tests drive this program. tests/packaging/clients/programs.py describes its commands.

require 'lockd'
require 'timeout'

# Each public method is a command, and returns its answer.
class Trial
  Planned = Class.new(StandardError)

  attr_accessor :message

  def open(endpoints, timeout, ca_file = '-', token = '-')
    previous = @client
    options = { ca_file: ca_file, token: token }.reject { |_, value| value == '-' }
    @client = Lockd::Client.new(endpoints: endpoints.split(','), timeout: timeout.to_f, **options)
    @locks = {}
    previous&.close
    'opened'
  end

  def close
    @client.close
    'closed'
  end

  def lock(name, ttl, wait, slots = 0, take = 0)
    options = { ttl: ttl.to_i, wait: wait == 'for-ever' ? nil : wait.to_i, slots: slots.to_i, take: take.to_i }
    held = @locks[name] = @client.lock(name, **options)
    held.on_lost { print "lost\n" if @locks[name].equal?(held) }
    "held #{held.token}"
  end

  def release(name)
    @locks[name].release
    'released'
  end

  def shutdown(name)
    Thread.new(@locks[name]) do |held|
      held.release
    rescue Lockd::Error
      nil
    end
    Thread.pass while @locks[name].held?
    close
  end

  def standby(name)
    Thread.new do
      @client.lock(name)
      print "started\n"
    rescue Lockd::Error => e
      print "#{e.class.name.delete_prefix('Lockd::')}\n"
    end
    nil
  end

  def slots(name) = @locks[name].slots.join(' ')

  def spin(name)
    nil while @locks[name].held?
  end

  def block(name, way)
    Thread.new do
      Thread.current.report_on_exception = false
      catch(:halt) { leave(name, way) }
    rescue Planned, Timeout::Error
      nil
    end.join
    'left'
  end

  def many(prefix, count)
    threads = Array.new(count.to_i) do |index|
      Thread.new do
        @client.lock("#{prefix}#{index}") { nil }
      rescue Lockd::Error => e
        e
      end
    end
    error = threads.filter_map(&:value).first
    error ? raise(error) : 'done'
  end

  def truncated(prefix) = @client.lock("#{prefix}\xC3") { 'done' }

  def wait(name)
    @waiting = Thread.new { @client.lock(name) { nil } }
    nil
  end

  def interrupt
    @waiting.kill.join
    'interrupted'
  end

  private

  def leave(name, way)
    @client.lock(name, ttl: 3600) do |held|
      case way
      when 'return' then return
      when 'break' then break
      when 'throw' then throw :halt
      when 'raise' then raise Planned
      when 'timeout' then interrupt_with { |thread| thread.raise(Timeout::Error) }
      when 'kill' then interrupt_with(&:kill)
      when 'release' then held.release
      when 'close' then return @client.close
      end
    end
  end

  def interrupt_with(&how)
    Thread.new(Thread.current, &how)
    sleep
  end
end

$stdout.sync = true
trial = Trial.new
trial.open(*ARGV)
$stdin.each_line do |line|
  answer = trial.public_send(*line.split)
  print "#{answer}\n" if answer
rescue ArgumentError, Errno::ENOENT
  print "Refused INVALID_ARGUMENT\n"
rescue Lockd::Refused => e
  trial.message = e.message
  print "Refused #{e.reason}\n"
rescue Lockd::Error => e
  trial.message = e.message
  print "#{e.class.name.delete_prefix('Lockd::')}\n"
end
