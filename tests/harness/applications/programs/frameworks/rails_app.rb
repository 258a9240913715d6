# frozen_string_literal: true

# Migrates and inserts rows with ActiveRecord.

require 'active_record'

class RailsRow < ActiveRecord::Base; end

# The migrator runs this under a session's advisory lock.
class CreateRows < ActiveRecord::Migration[7.2]
  def change
    create_table(:rails_rows) { |table| table.text :token }
  end
end

$stdout.sync = true
ActiveRecord::Migration.verbose = false
pool = ActiveRecord::Base.establish_connection(ENV.fetch('TARGET'))
migrations = [CreateRows.new('CreateRows', 1)]
ActiveRecord::Migrator.new(:up, migrations, pool.schema_migration, pool.internal_metadata).migrate

(0..).each do |number|
  # `reload` uses a named prepared statement.
  row = RailsRow.transaction { RailsRow.create!(token: "rails-#{number}").reload }
  puts row.token
rescue ActiveRecord::ActiveRecordError => e
  warn e.message
ensure
  # As Rails does after every request.
  pool.release_connection
  sleep 0.2
end
