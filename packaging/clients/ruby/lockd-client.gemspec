# frozen_string_literal: true

Gem::Specification.new do |spec|
  spec.name = 'lockd-client'
  spec.version = '0.22.0'
  spec.summary = 'A client for lockd, a Raft-replicated lock service'
  spec.authors = ['The lockd authors']
  spec.license = 'Apache-2.0'
  spec.files = Dir.glob(['lib/**/*.rb', 'README.md'], base: __dir__)
  spec.required_ruby_version = '>= 3.0'

  spec.add_dependency 'google-protobuf', '>= 3.21', '< 5'
  spec.add_dependency 'grpc', '~> 1.51'
end
