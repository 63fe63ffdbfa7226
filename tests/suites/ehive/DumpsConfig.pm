# Defines a pipeline that dumps the parts of a genome, compresses each of them, and then publishes them together.
package DumpsConfig;

use strict;
use warnings;

use parent 'Bio::EnsEMBL::Hive::PipeConfig::HiveGeneric_conf';

sub pipeline_create_commands {
    my ($self) = @_;
    return [
        @{ $self->SUPER::pipeline_create_commands },
        $self->db_cmd('CREATE TABLE result (job_id INTEGER PRIMARY KEY, output TEXT)'),
    ];
}

sub pipeline_analyses {
    my %common = ( -module => 'DumpsStep', -meadow_type => 'LOCAL', -max_retry_count => 1 );
    return [
        +{ %common, -logic_name => 'plan', -flow_into => { '2->A' => 'dump', 'A->1' => 'publish' } },
        +{ %common, -logic_name => 'dump', -flow_into => 'compress' },
        +{ %common, -logic_name => 'compress', -wait_for => [ split q{ }, $ENV{COMPRESS_WAITS_FOR} ] },
        +{ %common, -logic_name => 'publish', -flow_into => { 2 => '?table_name=result' } },
    ];
}

1;
