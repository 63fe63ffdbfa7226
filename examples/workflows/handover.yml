dc_uri: datachecks.yml            # the checks that a database must pass
event_uri: http://127.0.0.1:2191  # the event service, which is told what has changed
