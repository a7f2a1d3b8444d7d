AWSTemplateFormatVersion: "2010-09-09"
Description: >-
  One region of a Meridian cluster: three nodes in three zones, behind a network load balancer, with
  a bucket for backups. docs/operating/aws.md explains the steps for one region and for two.

Parameters:
  Role:
    Description: "first: the region that serves at first. second: the one that stands by"
    Type: String
    AllowedValues: [first, second]
    Default: first
  Network:
    Description: The first two numbers of this region's private addresses; each region needs its own
    Type: String
    Default: "10.20"
    AllowedPattern: "10\\.[0-9]{1,3}"
  OtherNetwork:
    Description: The same of the other region
    Type: String
    Default: "10.21"
    AllowedPattern: "10\\.[0-9]{1,3}"
  OtherRegion:
    Description: "Only for the second region: the name of the first one, such as eu-central-1"
    Type: String
    Default: ""
  OtherVpc:
    Description: "Only for the second region: the output Vpc of the first one"
    Type: String
    Default: ""
  Peering:
    Description: "Only for the first region: the output Peering of the second one, once there is one"
    Type: String
    Default: ""
  Image:
    Description: >-
      A Debian 12 image for the processor of InstanceType. A change replaces all nodes at once, with
      their data: upgrade the running system instead
    Type: AWS::EC2::Image::Id
  InstanceType:
    Description: See the sizes in docs/operating/aws.md. Change it only after `cluster drain`
    Type: String
    Default: m7g.large
  DiskSize:
    Description: Size of each node's disk, GB
    Type: Number
    Default: 100
    MinValue: 20
  Package:
    Description: "The Debian package, for the processor of InstanceType: s3://BUCKET/meridian_VERSION_ARCH.deb"
    Type: String
    AllowedPattern: "s3://[^/]+/.+\\.deb"
  Secret:
    Description: >-
      ARN of the secret in this region with the certificates, the API token and further configuration
    Type: String
    AllowedPattern: "arn:.+"
  HttpIngest:
    Description: Open port 8085 for devices over HTTP. The configuration needs [listeners.http_ingest]
    Type: String
    AllowedValues: ["true", "false"]
    Default: "false"
  Coaps:
    Description: Open port 5684 (UDP) for devices over CoAP. The configuration needs [listeners.coaps]
    Type: String
    AllowedValues: ["true", "false"]
    Default: "false"
  Quic:
    Description: Open port 14567 (UDP) for MQTT over QUIC. The configuration needs [listeners.quic]
    Type: String
    AllowedValues: ["true", "false"]
    Default: "false"
  Domain:
    Description: "The name for clients, such as mqtt.example.com; empty for none"
    Type: String
    Default: ""
  HostedZone:
    Description: Id of the Route 53 zone of Domain
    Type: String
    Default: ""

Mappings:
  Roles:
    first: { Before: 0, Standby: "false", Failover: PRIMARY }
    second: { Before: 3, Standby: "true", Failover: SECONDARY }

Conditions:
  IsSecond: !Equals [!Ref Role, second]
  IsPeered: !Or [!Condition IsSecond, !Not [!Equals [!Ref Peering, ""]]]
  HasDomain: !Not [!Equals [!Ref Domain, ""]]
  HasHttpIngest: !Equals [!Ref HttpIngest, "true"]
  HasCoaps: !Equals [!Ref Coaps, "true"]
  HasQuic: !Equals [!Ref Quic, "true"]

Rules:
  SecondKnowsFirst:
    RuleCondition: !Equals [!Ref Role, second]
    Assertions:
      - Assert: !Not [!Equals [!Ref OtherVpc, ""]]
        AssertDescription: The second region needs OtherVpc and OtherRegion
      - Assert: !Not [!Equals [!Ref OtherRegion, ""]]
        AssertDescription: The second region needs OtherVpc and OtherRegion

Resources:
  Vpc:
    Type: AWS::EC2::VPC
    Properties:
      CidrBlock: !Sub "${Network}.0.0/16"
      EnableDnsHostnames: true
  Internet:
    Type: AWS::EC2::InternetGateway
  InternetAttachment:
    Type: AWS::EC2::VPCGatewayAttachment
    Properties: { VpcId: !Ref Vpc, InternetGatewayId: !Ref Internet }
  Routes:
    Type: AWS::EC2::RouteTable
    Properties: { VpcId: !Ref Vpc }
  ToInternet:
    Type: AWS::EC2::Route
    DependsOn: InternetAttachment
    Properties:
      RouteTableId: !Ref Routes
      DestinationCidrBlock: 0.0.0.0/0
      GatewayId: !Ref Internet
  Subnet1:
    Type: AWS::EC2::Subnet
    Properties:
      VpcId: !Ref Vpc
      CidrBlock: !Sub "${Network}.1.0/24"
      AvailabilityZone: !Select [0, !GetAZs ""]
      MapPublicIpOnLaunch: true
  Subnet2:
    Type: AWS::EC2::Subnet
    Properties:
      VpcId: !Ref Vpc
      CidrBlock: !Sub "${Network}.2.0/24"
      AvailabilityZone: !Select [1, !GetAZs ""]
      MapPublicIpOnLaunch: true
  Subnet3:
    Type: AWS::EC2::Subnet
    Properties:
      VpcId: !Ref Vpc
      CidrBlock: !Sub "${Network}.3.0/24"
      AvailabilityZone: !Select [2, !GetAZs ""]
      MapPublicIpOnLaunch: true
  Subnet1Routes:
    Type: AWS::EC2::SubnetRouteTableAssociation
    Properties: { SubnetId: !Ref Subnet1, RouteTableId: !Ref Routes }
  Subnet2Routes:
    Type: AWS::EC2::SubnetRouteTableAssociation
    Properties: { SubnetId: !Ref Subnet2, RouteTableId: !Ref Routes }
  Subnet3Routes:
    Type: AWS::EC2::SubnetRouteTableAssociation
    Properties: { SubnetId: !Ref Subnet3, RouteTableId: !Ref Routes }

  # The second region asks for the connection. Within one account, it is accepted at once.
  ToOtherRegion:
    Type: AWS::EC2::VPCPeeringConnection
    Condition: IsSecond
    Properties:
      VpcId: !Ref Vpc
      PeerVpcId: !Ref OtherVpc
      PeerRegion: !Ref OtherRegion
  OtherRegionRoute:
    Type: AWS::EC2::Route
    Condition: IsPeered
    Properties:
      RouteTableId: !Ref Routes
      DestinationCidrBlock: !Sub "${OtherNetwork}.0.0/16"
      VpcPeeringConnectionId: !If [IsSecond, !Ref ToOtherRegion, !Ref Peering]

  NodeAccess:
    Type: AWS::EC2::SecurityGroup
    Properties:
      GroupDescription: Meridian nodes
      VpcId: !Ref Vpc
      SecurityGroupIngress:
        - { IpProtocol: tcp, FromPort: 8883, ToPort: 8883, CidrIp: 0.0.0.0/0, Description: MQTT over TLS }
        - !If
          - HasHttpIngest
          - { IpProtocol: tcp, FromPort: 8085, ToPort: 8085, CidrIp: 0.0.0.0/0, Description: Devices over HTTP }
          - !Ref AWS::NoValue
        - !If
          - HasCoaps
          - { IpProtocol: udp, FromPort: 5684, ToPort: 5684, CidrIp: 0.0.0.0/0, Description: Devices over CoAP }
          - !Ref AWS::NoValue
        - !If
          - HasQuic
          - { IpProtocol: udp, FromPort: 14567, ToPort: 14567, CidrIp: 0.0.0.0/0, Description: MQTT over QUIC }
          - !Ref AWS::NoValue
        - IpProtocol: tcp
          FromPort: 7883
          ToPort: 7883
          CidrIp: !Sub "${Network}.0.0/16"
          Description: Nodes of this region
        - IpProtocol: tcp
          FromPort: 7883
          ToPort: 7883
          CidrIp: !Sub "${OtherNetwork}.0.0/16"
          Description: Nodes of the other region
        - IpProtocol: tcp
          FromPort: 18083
          ToPort: 18083
          CidrIp: !Sub "${Network}.0.0/16"
          Description: HTTP API, and the health checks of the load balancer

  Backups:
    Type: AWS::S3::Bucket
    DeletionPolicy: Retain
    UpdateReplacePolicy: Retain
    Properties:
      BucketEncryption:
        ServerSideEncryptionConfiguration:
          - ServerSideEncryptionByDefault: { SSEAlgorithm: AES256 }
      PublicAccessBlockConfiguration:
        BlockPublicAcls: true
        BlockPublicPolicy: true
        IgnorePublicAcls: true
        RestrictPublicBuckets: true
      # The cluster deletes old backups. A rule that does it would also delete data of new ones.
      LifecycleConfiguration:
        Rules:
          - Id: interrupted
            Status: Enabled
            AbortIncompleteMultipartUpload: { DaysAfterInitiation: 2 }
  # The nodes sign their requests with an access key. This one can use the bucket only.
  BackupUser:
    Type: AWS::IAM::User
    Properties:
      Policies:
        - PolicyName: backups
          PolicyDocument:
            Version: "2012-10-17"
            Statement:
              - Effect: Allow
                Action: ["s3:ListBucket"]
                Resource: !GetAtt Backups.Arn
              - Effect: Allow
                Action: ["s3:GetObject", "s3:PutObject", "s3:DeleteObject", "s3:AbortMultipartUpload"]
                Resource: !Sub "${Backups.Arn}/*"
  BackupKey:
    Type: AWS::IAM::AccessKey
    Properties: { UserName: !Ref BackupUser }
  BackupSecret:
    Type: AWS::SecretsManager::Secret
    DeletionPolicy: Delete
    UpdateReplacePolicy: Delete
    Properties:
      Description: The access key of the Meridian backups, as environment variables
      SecretString: !Sub "AWS_ACCESS_KEY_ID=${BackupKey}\nAWS_SECRET_ACCESS_KEY=${BackupKey.SecretAccessKey}\nAWS_REGION=${AWS::Region}\n"

  NodeRole:
    Type: AWS::IAM::Role
    Properties:
      AssumeRolePolicyDocument:
        Version: "2012-10-17"
        Statement:
          - Effect: Allow
            Principal: { Service: ec2.amazonaws.com }
            Action: sts:AssumeRole
      # Shells on the nodes, without an open SSH port.
      ManagedPolicyArns: [!Sub "arn:${AWS::Partition}:iam::aws:policy/AmazonSSMManagedInstanceCore"]
      Policies:
        - PolicyName: install
          PolicyDocument:
            Version: "2012-10-17"
            Statement:
              - Effect: Allow
                Action: secretsmanager:GetSecretValue
                Resource: [!Ref Secret, !Ref BackupSecret]
              # The secrets of bucket.yaml, msk.yaml and rds.yaml, also those in the other region.
              - Effect: Allow
                Action: secretsmanager:GetSecretValue
                Resource: !Sub "arn:${AWS::Partition}:secretsmanager:*:${AWS::AccountId}:secret:*"
                Condition:
                  StringEquals: { "aws:ResourceTag/meridian-nodes": !Ref AWS::StackName }
              - Effect: Allow
                Action: s3:GetObject
                Resource: !Sub
                  - "arn:${AWS::Partition}:s3:::${Bucket}/*"
                  - Bucket: !Select [2, !Split ["/", !Ref Package]]
  NodeProfile:
    Type: AWS::IAM::InstanceProfile
    Properties: { Roles: [!Ref NodeRole] }

  NodeTemplate:
    Type: AWS::EC2::LaunchTemplate
    Properties:
      LaunchTemplateData:
        ImageId: !Ref Image
        IamInstanceProfile: { Arn: !GetAtt NodeProfile.Arn }
        MetadataOptions: { HttpTokens: required }
        BlockDeviceMappings:
          # The root disk of Debian's images. It outlives its node.
          - DeviceName: /dev/xvda
            Ebs: { VolumeType: gp3, VolumeSize: !Ref DiskSize, Encrypted: true, DeleteOnTermination: false }
        UserData:
          Fn::Base64: !Sub
            - |
              #!/bin/bash
              # Runs once, at the first boot.
              set -euo pipefail
              export DEBIAN_FRONTEND=noninteractive AWS_DEFAULT_REGION=${AWS::Region}
              # Debian's own updates may run at the same time.
              apt_install() { apt-get -o DPkg::Lock::Timeout=600 install -y "$@"; }
              # The agent gives the only shell, which is needed most if a step below has failed. The
              # node works without it.
              install_agent() {
                  folder=https://s3.${AWS::Region}.${AWS::URLSuffix}/amazon-ssm-${AWS::Region}/latest
                  curl -fsS --retry 5 -o /tmp/agent.deb "$folder/debian_$(dpkg --print-architecture)/amazon-ssm-agent.deb" &&
                      apt_install /tmp/agent.deb
              }
              trap 'umask 022; install_agent || echo "The agent of Systems Manager was not installed" >&2' EXIT
              apt-get update
              apt_install awscli curl jq
              aws s3 cp '${Package}' /tmp/meridian.deb
              apt_install /tmp/meridian.deb

              own=$(hostname -I | tr ' ' '\n' | grep -F -m 1 '${Network}.')
              zone=$(cut -d. -f3 <<<"$own")
              umask 027
              cd /etc/meridian
              aws secretsmanager get-secret-value --secret-id '${Secret}' --query SecretString --output text >secret.json
              token=$(jq -er .api_token secret.json)
              # Each other key is a file.
              jq -r 'del(.api_token) | keys[]' secret.json | while read -r file; do
                  jq -r --arg file "$file" '.[$file]' secret.json >"$file"
              done
              rm secret.json
              cat >meridian.toml <<END
              [node]
              id = $((${Before} + zone))
              data_dir = "/var/lib/meridian"
              zone = "${AWS::Region}-$zone"
              standby = ${Standby}
              [cluster]
              name = "meridian"
              bind = "0.0.0.0:7883"
              advertise = "$own:7883"
              seeds = [${Seeds}]
              bootstrap = ["${Founder}.1.10:7883"]
              cert = "node.pem"
              key = "node.key"
              ca = "cluster-ca.pem"
              [listeners.tls]
              bind = "0.0.0.0:8883"
              cert = "server.pem"
              key = "server.key"
              [listeners.http]
              bind = "0.0.0.0:18083"
              [backup]
              path = "s3://${Backups}/fleet"
              s3_region = "${AWS::Region}"
              END
              if [ -e more.toml ]; then cat more.toml >>meridian.toml; fi
              printf '%s\n' "MERIDIAN__AUTH__API_TOKEN=$token" "MERIDIAN_API_TOKEN=$token" >api.env
              aws secretsmanager get-secret-value --secret-id '${BackupSecret}' --query SecretString --output text >backup.env
              sed -nE 's/^AWS_(ACCESS_KEY_ID|SECRET_ACCESS_KEY)=/MERIDIAN__BACKUP__\1=/p' backup.env >>api.env
              if [ -e backup.key ]; then
                  echo 'MERIDIAN__BACKUP__KEY_FILE=/etc/meridian/backup.key' >>api.env
                  echo 'MERIDIAN_BACKUP_KEY_FILE=/etc/meridian/backup.key' >>backup.env
              fi
              chgrp meridian ./*
              chmod 640 ./*

              cd /etc/systemd/system
              mkdir -p meridian.service.d
              printf '[Service]\nEnvironmentFile=/etc/meridian/api.env\n' >meridian.service.d/api.conf
              chmod 644 meridian.service.d/api.conf
              chmod 755 meridian.service.d
              systemctl daemon-reload
              systemctl enable --now meridian.service
            - Before: !FindInMap [Roles, !Ref Role, Before]
              Standby: !FindInMap [Roles, !Ref Role, Standby]
              Founder: !If [IsSecond, !Ref OtherNetwork, !Ref Network]
              # The first node founds the cluster only when all of these answer, so the first region
              # begins without the second one. A node that has lost its data asks its own region first.
              Seeds: !If
                - IsPeered
                - !Sub >-
                  "${Network}.1.10:7883", "${Network}.2.10:7883", "${Network}.3.10:7883",
                  "${OtherNetwork}.1.10:7883", "${OtherNetwork}.2.10:7883", "${OtherNetwork}.3.10:7883"
                - !Sub '"${Network}.1.10:7883", "${Network}.2.10:7883", "${Network}.3.10:7883"'

  # Always version 1 of the template: another one would replace all nodes at once.
  Node1:
    Type: AWS::EC2::Instance
    DependsOn: [ToInternet, Subnet1Routes]
    Properties:
      LaunchTemplate: { LaunchTemplateId: !Ref NodeTemplate, Version: "1" }
      InstanceType: !Ref InstanceType
      SubnetId: !Ref Subnet1
      PrivateIpAddress: !Sub "${Network}.1.10"
      SecurityGroupIds: [!Ref NodeAccess]
      DisableApiTermination: true
      Tags: [{ Key: Name, Value: !Sub "${AWS::StackName}-1" }]
  Node2:
    Type: AWS::EC2::Instance
    DependsOn: [ToInternet, Subnet2Routes]
    Properties:
      LaunchTemplate: { LaunchTemplateId: !Ref NodeTemplate, Version: "1" }
      InstanceType: !Ref InstanceType
      SubnetId: !Ref Subnet2
      PrivateIpAddress: !Sub "${Network}.2.10"
      SecurityGroupIds: [!Ref NodeAccess]
      DisableApiTermination: true
      Tags: [{ Key: Name, Value: !Sub "${AWS::StackName}-2" }]
  Node3:
    Type: AWS::EC2::Instance
    DependsOn: [ToInternet, Subnet3Routes]
    Properties:
      LaunchTemplate: { LaunchTemplateId: !Ref NodeTemplate, Version: "1" }
      InstanceType: !Ref InstanceType
      SubnetId: !Ref Subnet3
      PrivateIpAddress: !Sub "${Network}.3.10"
      SecurityGroupIds: [!Ref NodeAccess]
      DisableApiTermination: true
      Tags: [{ Key: Name, Value: !Sub "${AWS::StackName}-3" }]

  LoadBalancer:
    Type: AWS::ElasticLoadBalancingV2::LoadBalancer
    DependsOn: InternetAttachment
    Properties:
      Type: network
      Scheme: internet-facing
      Subnets: [!Ref Subnet1, !Ref Subnet2, !Ref Subnet3]
      LoadBalancerAttributes:
        # A zone without a ready node still serves.
        - { Key: load_balancing.cross_zone.enabled, Value: "true" }
  Clients:
    Type: AWS::ElasticLoadBalancingV2::TargetGroup
    Properties:
      VpcId: !Ref Vpc
      Protocol: TCP
      Port: 8883
      TargetType: instance
      Targets: [{ Id: !Ref Node1 }, { Id: !Ref Node2 }, { Id: !Ref Node3 }]
      # Nodes that stand by are not ready, so clients follow a promotion.
      HealthCheckProtocol: HTTP
      HealthCheckPort: "18083"
      HealthCheckPath: /readyz
      HealthCheckIntervalSeconds: 10
      HealthyThresholdCount: 2
      UnhealthyThresholdCount: 2
  Listener:
    Type: AWS::ElasticLoadBalancingV2::Listener
    Properties:
      LoadBalancerArn: !Ref LoadBalancer
      Protocol: TCP
      Port: 8883
      DefaultActions: [{ Type: forward, TargetGroupArn: !Ref Clients }]
  HttpIngestClients:
    Type: AWS::ElasticLoadBalancingV2::TargetGroup
    Condition: HasHttpIngest
    Properties:
      VpcId: !Ref Vpc
      Protocol: TCP
      Port: 8085
      TargetType: instance
      Targets: [{ Id: !Ref Node1 }, { Id: !Ref Node2 }, { Id: !Ref Node3 }]
      HealthCheckProtocol: HTTP
      HealthCheckPort: "18083"
      HealthCheckPath: /readyz
      HealthCheckIntervalSeconds: 10
      HealthyThresholdCount: 2
      UnhealthyThresholdCount: 2
  HttpIngestListener:
    Type: AWS::ElasticLoadBalancingV2::Listener
    Condition: HasHttpIngest
    Properties:
      LoadBalancerArn: !Ref LoadBalancer
      Protocol: TCP
      Port: 8085
      DefaultActions: [{ Type: forward, TargetGroupArn: !Ref HttpIngestClients }]
  CoapsClients:
    Type: AWS::ElasticLoadBalancingV2::TargetGroup
    Condition: HasCoaps
    Properties:
      VpcId: !Ref Vpc
      Protocol: UDP
      Port: 5684
      TargetType: instance
      Targets: [{ Id: !Ref Node1 }, { Id: !Ref Node2 }, { Id: !Ref Node3 }]
      HealthCheckProtocol: HTTP
      HealthCheckPort: "18083"
      HealthCheckPath: /readyz
      HealthCheckIntervalSeconds: 10
      HealthyThresholdCount: 2
      UnhealthyThresholdCount: 2
      # A device that was silent for a while finds the node that knows its keys.
      TargetGroupAttributes:
        - { Key: stickiness.enabled, Value: "true" }
        - { Key: stickiness.type, Value: source_ip }
  CoapsListener:
    Type: AWS::ElasticLoadBalancingV2::Listener
    Condition: HasCoaps
    Properties:
      LoadBalancerArn: !Ref LoadBalancer
      Protocol: UDP
      Port: 5684
      DefaultActions: [{ Type: forward, TargetGroupArn: !Ref CoapsClients }]
  QuicClients:
    Type: AWS::ElasticLoadBalancingV2::TargetGroup
    Condition: HasQuic
    Properties:
      VpcId: !Ref Vpc
      Protocol: UDP
      Port: 14567
      TargetType: instance
      Targets: [{ Id: !Ref Node1 }, { Id: !Ref Node2 }, { Id: !Ref Node3 }]
      HealthCheckProtocol: HTTP
      HealthCheckPort: "18083"
      HealthCheckPath: /readyz
      HealthCheckIntervalSeconds: 10
      HealthyThresholdCount: 2
      UnhealthyThresholdCount: 2
      TargetGroupAttributes:
        - { Key: stickiness.enabled, Value: "true" }
        - { Key: stickiness.type, Value: source_ip }
  QuicListener:
    Type: AWS::ElasticLoadBalancingV2::Listener
    Condition: HasQuic
    Properties:
      LoadBalancerArn: !Ref LoadBalancer
      Protocol: UDP
      Port: 14567
      DefaultActions: [{ Type: forward, TargetGroupArn: !Ref QuicClients }]
  Name:
    Type: AWS::Route53::RecordSet
    Condition: HasDomain
    Properties:
      HostedZoneId: !Ref HostedZone
      Name: !Ref Domain
      Type: A
      SetIdentifier: !Ref Role
      Failover: !FindInMap [Roles, !Ref Role, Failover]
      AliasTarget:
        DNSName: !GetAtt LoadBalancer.DNSName
        HostedZoneId: !GetAtt LoadBalancer.CanonicalHostedZoneID
        EvaluateTargetHealth: true

Outputs:
  Address:
    Description: Clients connect here, port 8883
    Value: !If [HasDomain, !Ref Domain, !GetAtt LoadBalancer.DNSName]
  Vpc:
    Description: For the parameter OtherVpc of the second region
    Value: !Ref Vpc
    Export: { Name: !Sub "${AWS::StackName}-Vpc" }
  Subnets:
    Description: For msk.yaml and rds.yaml
    Value: !Sub "${Subnet1},${Subnet2},${Subnet3}"
    Export: { Name: !Sub "${AWS::StackName}-Subnets" }
  SecurityGroup:
    Description: That of the nodes, for msk.yaml and rds.yaml
    Value: !Ref NodeAccess
    Export: { Name: !Sub "${AWS::StackName}-SecurityGroup" }
  Peering:
    Condition: IsSecond
    Description: For the parameter Peering of the first region
    Value: !Ref ToOtherRegion
  BackupFolder:
    Description: For `meridian backup list` and `restore`
    Value: !Sub "s3://${Backups}/fleet"
