AWSTemplateFormatVersion: "2010-09-09"
Description: >-
  Kafka (MSK) for the sink "lake" of Meridian: three brokers in the zones of the nodes, with TLS and
  IAM. docs/operating/aws.md explains the steps.

Parameters:
  Nodes:
    Description: The name of the stack of region.yaml or eks.yaml in this region
    Type: String
    Default: meridian
  OtherNetwork:
    Description: "The parameter Network of the second region, whose nodes connect, too; empty for none"
    Type: String
    Default: ""
    AllowedPattern: "(10\\.[0-9]{1,3})?"
  KafkaVersion:
    Description: One of `aws kafka list-kafka-versions`
    Type: String
    Default: 3.9.x
  InstanceType:
    Description: The size of the brokers
    Type: String
    Default: kafka.m7g.large
  DiskSize:
    Description: Size of each broker's disk, GB
    Type: Number
    Default: 200
    MinValue: 1
    MaxValue: 16384
  Brokers:
    Description: >-
      Empty at first. Then BootstrapBrokerStringSaslIam of `aws kafka get-bootstrap-brokers`, which
      CloudFormation does not know
    Type: String
    Default: ""
    AllowedPattern: "([a-z0-9.-]+:9098,?)*"

Conditions:
  HasOtherRegion: !Not [!Equals [!Ref OtherNetwork, ""]]
  HasBrokers: !Not [!Equals [!Ref Brokers, ""]]

Resources:
  Access:
    Type: AWS::EC2::SecurityGroup
    Properties:
      GroupDescription: Kafka for Meridian
      VpcId: { Fn::ImportValue: !Sub "${Nodes}-Vpc" }
      SecurityGroupIngress:
        - IpProtocol: tcp
          FromPort: 9098
          ToPort: 9098
          SourceSecurityGroupId: { Fn::ImportValue: !Sub "${Nodes}-SecurityGroup" }
          Description: Nodes of this region
        - !If
          - HasOtherRegion
          - IpProtocol: tcp
            FromPort: 9098
            ToPort: 9098
            CidrIp: !Sub "${OtherNetwork}.0.0/16"
            Description: Nodes of the other region
          - !Ref AWS::NoValue
  Kafka:
    Type: AWS::MSK::Cluster
    Properties:
      ClusterName: !Ref AWS::StackName
      KafkaVersion: !Ref KafkaVersion
      NumberOfBrokerNodes: 3
      BrokerNodeGroupInfo:
        InstanceType: !Ref InstanceType
        ClientSubnets: !Split [",", { Fn::ImportValue: !Sub "${Nodes}-Subnets" }]
        SecurityGroups: [!Ref Access]
        StorageInfo: { EBSStorageInfo: { VolumeSize: !Ref DiskSize } }
      ClientAuthentication:
        Sasl: { Iam: { Enabled: true } }
        Unauthenticated: { Enabled: false }
      EncryptionInfo:
        EncryptionInTransit: { ClientBroker: TLS, InCluster: true }

  # The sink signs its tokens with an access key. This one has the rights of docs/sinks/kafka.md.
  User:
    Type: AWS::IAM::User
    Properties:
      Policies:
        - PolicyName: sink
          PolicyDocument:
            Version: "2012-10-17"
            Statement:
              - Effect: Allow
                Action: ["kafka-cluster:Connect", "kafka-cluster:WriteDataIdempotently"]
                Resource: !Ref Kafka
              - Effect: Allow
                Action:
                  - kafka-cluster:CreateTopic
                  - kafka-cluster:DescribeTopic
                  - kafka-cluster:DescribeTopicDynamicConfiguration
                  - kafka-cluster:WriteData
                Resource: !Sub "arn:${AWS::Partition}:kafka:${AWS::Region}:${AWS::AccountId}:topic/${AWS::StackName}/*/meridian.*"
              - Effect: Allow
                Action: kafka-cluster:ReadData
                Resource: !Sub "arn:${AWS::Partition}:kafka:${AWS::Region}:${AWS::AccountId}:topic/${AWS::StackName}/*/meridian.cursors"
              - Effect: Allow
                Action: ["kafka-cluster:DescribeTransactionalId", "kafka-cluster:AlterTransactionalId"]
                Resource: !Sub "arn:${AWS::Partition}:kafka:${AWS::Region}:${AWS::AccountId}:transactional-id/${AWS::StackName}/*/meridian.*"
  Key:
    Type: AWS::IAM::AccessKey
    Properties: { UserName: !Ref User }
  Variables:
    Type: AWS::SecretsManager::Secret
    Condition: HasBrokers
    DeletionPolicy: Delete
    UpdateReplacePolicy: Delete
    Properties:
      Name: !Ref AWS::StackName
      Description: The Kafka sink of Meridian, as environment variables
      # Lets the nodes of region.yaml read it.
      Tags: [{ Key: meridian-nodes, Value: !Ref Nodes }]
      SecretString: !Sub |
        MERIDIAN__SINKS__LAKE__TYPE=kafka
        MERIDIAN__SINKS__LAKE__BOOTSTRAP_SERVERS=${Brokers}
        MERIDIAN__SINKS__LAKE__PARTITIONS=12
        MERIDIAN__SINKS__LAKE__REPLICATION=3
        MERIDIAN__SINKS__LAKE__AWS__REGION=${AWS::Region}
        MERIDIAN__SINKS__LAKE__AWS__ACCESS_KEY_ID=${Key}
        MERIDIAN__SINKS__LAKE__AWS__SECRET_ACCESS_KEY=${Key.SecretAccessKey}

Outputs:
  Cluster:
    Description: For `aws kafka get-bootstrap-brokers`
    Value: !Ref Kafka
