module lockd

go 1.19

require (
	github.com/golang/protobuf v1.5.3
	google.golang.org/grpc v1.56.3
)
