# Runs any job of the pipeline, and notes its start and end in the file `journal`.
#
# A job is named like `wheat-1.dump.2`, after its genome, release, analysis and part. It waits while the file NAME.hold
# exists, and then fails if NAME.fail exists. If the event has a SQLite database, each part of the dump notes its number
# of genes in the file NAME.genes.
package DumpsStep;

use strict;
use warnings;
use autodie qw(open close);

use DBI;

use parent 'Bio::EnsEMBL::Hive::Process';

sub param_defaults {
    return { part => 0 };
}

sub fetch_input {
    my ($self) = @_;
    if ( $self->input_job->analysis->logic_name eq 'plan' ) {
        my $event = $self->param_required('event');
        $self->param( build => "$event->{genome}-$event->{release}" );
    }
    return;
}

sub run {
    my ($self) = @_;
    my $name = join q{.}, $self->param('build'), $self->input_job->analysis->logic_name, $self->param('part');
    note("start $name");
    while ( -e "$name.hold" ) {
        sleep 1;
    }
    die "no space left for $name\n" if -e "$name.fail";
    my $event = $self->param_is_defined('event') ? $self->param('event') : {};
    if ( $event->{database_uri} && $self->input_job->analysis->logic_name eq 'dump' ) {
        count_genes( $event->{database_uri}, "$name.genes" );
    }
    note("end $name");
    return;
}

sub count_genes {
    my ( $uri, $path ) = @_;
    my $database = DBI->connect( 'dbi:SQLite:' . substr( $uri, length 'sqlite:///' ), q{}, q{}, { RaiseError => 1 } );
    my ($count) = $database->selectrow_array('SELECT COUNT(*) FROM gene');
    open my $file, '>', $path;
    print {$file} $count;
    close $file;
    return;
}

sub write_output {
    my ($self)   = @_;
    my $analysis = $self->input_job->analysis->logic_name;
    my $build    = $self->param('build');
    if ( $analysis eq 'plan' ) {
        $self->dataflow_output_id( [ map { +{ build => $build, part => $_ } } 1, 2 ], 2 );
        $self->dataflow_output_id( { build => $build, root => $self->input_job->dbID }, 1 );
    }
    if ( $analysis eq 'publish' ) {
        $self->dataflow_output_id( { job_id => $self->param('root'), output => qq({"published": "$build"}) }, 2 );
    }
    return;
}

sub note {
    my ($line) = @_;
    open my $journal, '>>', 'journal';
    print {$journal} "$line\n";
    close $journal;
    return;
}

1;
