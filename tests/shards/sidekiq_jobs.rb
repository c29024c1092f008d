# The job of the Sidekiq test. As a program, it adds one job for each line of its input, and prints the job's ID.
require "sidekiq"

class Note
  include Sidekiq::Worker

  def perform
    Sidekiq.redis { |redis| redis.sadd("done", [jid]) }
  end
end

if $PROGRAM_NAME == __FILE__
  $stdout.sync = true
  $stdin.each_line.with_index { |_, index| puts Note.set(queue: index.even? ? "first" : "second").perform_async }
end
